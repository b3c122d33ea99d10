"""Apply AIOREDLOCK_TEST_CALLERS in a child process, whose path may lack the package `support`."""

import runpy
from pathlib import Path

runpy.run_path(str(Path(__file__).parent.with_name("callers.py")))["limit_on_import"]()
