"""The protocols of _core.pyi have exactly the methods of the package that C calls by name, so mypy checks them all."""

import ast
import re
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
C_CODE = "".join(path.read_text() for path in sorted(ROOT.glob("src/python/*.c")))
STUB = ast.parse((ROOT / "aioredlock_c/_core.pyi").read_text())

# A private name in quotes is either defined by C, at the start of a row of a table, or looked up in Python.
DEFINED = set(re.findall(r'\{"(_[a-z]\w+)",', C_CODE))
LOOKED_UP = set(re.findall(r'(?<!\{)"(_[a-z]\w+)"', C_CODE)) - DEFINED
OF_ASYNCIO = {"_get_running_loop"}


def test_the_protocols_have_every_name_that_c_looks_up():
    declared = {
        method.name
        for protocol in STUB.body
        if isinstance(protocol, ast.ClassDef) and protocol.name.endswith("Calls")
        for method in protocol.body
    }
    assert declared == LOOKED_UP - OF_ASYNCIO
