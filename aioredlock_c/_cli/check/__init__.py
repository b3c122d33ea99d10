"""The `check` command. Start reading at `command`."""
