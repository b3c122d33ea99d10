"""Download the sources of hiredis to vendor/hiredis, which git ignores.

The package `hiredis` on PyPI contains them. `make sdist` adds them to our source distribution.
"""

from __future__ import annotations

import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

# The Python package's version; the C library in it is 1.5.0.
PACKAGE = "hiredis==3.5.0 --hash=sha256:c227592cc56b7df247abe4755c26723965be68972be2149fa441ac33d82131ba"
ROOT = Path(__file__).resolve().parent.parent

with tempfile.TemporaryDirectory(dir=ROOT) as scratch:
    Path(scratch, "wanted.txt").write_text(PACKAGE)
    download = "-m pip download --quiet --no-deps --no-binary hiredis --no-build-isolation -r wanted.txt"
    if subprocess.run([sys.executable, *download.split()], cwd=scratch).returncode != 0:
        sys.exit(
            "aioredlock_c was not built: pip could not download the sources of hiredis, which a clone needs once. "
            "Is there a network? Without one, install a wheel that was built elsewhere (pip wheel .), or install "
            "hiredis 1.0 or later and set AIOREDLOCK_HIREDIS=system"
        )
    shutil.unpack_archive(next(Path(scratch).glob("*.tar.gz")), scratch)
    (vendor,) = Path(scratch).glob("*/vendor")
    shutil.rmtree(ROOT / "vendor", ignore_errors=True)
    # Copy: on Windows, a renamed directory would keep the temporary directory's private permissions.
    shutil.copytree(vendor, ROOT / "vendor")
