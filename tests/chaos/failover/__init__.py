"""Automatic failovers of real servers: two holders without `protect_locks()`, and never with it."""
