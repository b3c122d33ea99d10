"""The data and the clock of `testing.server()`."""
