"""The state that the locks of one client share on one event loop. Start reading at `session`."""
