"""Write the manual's examples that have a file name into build/examples, so that ruff and mypy can check them.

Run it with tests/python on PYTHONPATH.
"""

import shutil

from support import pages

FOLDER = pages.ROOT / "build/examples"

if __name__ == "__main__":
    shutil.rmtree(FOLDER, ignore_errors=True)
    for name, block in pages.files().items():
        (FOLDER / name).parent.mkdir(parents=True, exist_ok=True)
        (FOLDER / name).write_text(block.code, encoding="utf-8")
