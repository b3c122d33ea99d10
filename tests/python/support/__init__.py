"""Helpers for the Python tests: real servers, proxies, child processes, and waiting for events."""
