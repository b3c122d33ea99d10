"""Keep application code off the threads that renew leases: the I/O thread and the watchdog thread."""
