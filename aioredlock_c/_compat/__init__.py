"""Workarounds that depend on the internals of CPython, asyncio or gevent."""
