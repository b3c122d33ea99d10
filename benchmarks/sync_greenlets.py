"""Worker: `sync_blocks` after gevent's monkey patching, which turns its threads into greenlets."""

import importlib

importlib.import_module("gevent.monkey").patch_all()

from benchmarks.sync_blocks import measure as measure  # noqa: E402 - redis-py must be imported after the patch
