"""The command line: `aioredlock-c`, or `python -m aioredlock_c`."""
