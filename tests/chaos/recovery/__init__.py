"""Once real servers are healthy again after a fault or an operation, every client must work without a restart."""
