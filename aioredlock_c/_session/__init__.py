"""What the locks of a client share on one event loop: `session` is the place to begin."""
