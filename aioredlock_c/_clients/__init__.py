"""Adapters for the client libraries: their types, errors and private names, and the application's overrides."""
