"""Commands that the application's client sends over its own pool. Start reading at `queries`."""
