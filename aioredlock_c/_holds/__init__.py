"""What it means to hold a lock: one key or a group, its owner, and its loss. Start reading at `base`."""
