"""The command line: `python -m aioredlock_c`."""
