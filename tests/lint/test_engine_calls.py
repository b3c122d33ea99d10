"""Every call of the engine in src/python takes the engine lock, or is known to need none (rule R3)."""

import re
from pathlib import Path

SRC = Path(__file__).resolve().parents[2] / "src"
HEADER = SRC / "python/engine_calls.h"


def code_of(*paths):
    return re.sub(r"/\*.*?\*/", "", "".join(path.read_text() for path in paths), flags=re.DOTALL)


FUNCTIONS = set(re.findall(r"\barl_(\w+)\(", code_of(SRC / "core/arl.h")))
LOCKED = set(re.findall(r"#define arl_(\w+)\(\.\.\.\) LOCKED.*arl_\1\(", code_of(HEADER)))
CALLERS = code_of(*set(SRC.glob("python/*.[ch]")) - {HEADER})

# The rescue thread does not know the engine yet, or any more.
WITHOUT_TARGET = {"new", "protect", "set_client", "del"}
# These read no lease and no counter, and change nothing.
READ_ONLY = {
    *(
        "awaited",
        "error",
        "has_waiter",
        "holder",
        "is_barrier",
        "is_outage",
        "is_uncertain",
        "is_polling",
        "is_unresponsive",
        "key_holder",
    ),
    *("replica_timeout", "silent_for", "state", "token", "verdict", "visit_errors", "why_not_rescued"),
}
# These change only fields that the rescue thread does not use.
OWN_FIELDS = {"disable_queue", "set_limit"}
# The first three are passed to hold_drop, which takes the lock.
NOT_CALLED = {
    "abandon",
    "drop",
    "withdraw",
    "claim_rescue",
    "rescue",
    "rescue_ended",
    "rescue_refused",
    "tick",
}


def test_every_function_of_the_engine_is_classified_once():
    assert sorted([*LOCKED, *WITHOUT_TARGET, *READ_ONLY, *OWN_FIELDS, *NOT_CALLED]) == sorted(FUNCTIONS)


def test_no_call_bypasses_its_macro():
    assert not NOT_CALLED & set(re.findall(r"\barl_(\w+)\(", CALLERS))
    assert not LOCKED & set(re.findall(r"\barl_(\w+)\b(?!\()", CALLERS))


def test_the_arguments_of_a_locked_call_neither_lock_nor_run_python():
    """They are evaluated under the lock, which is not reentrant."""
    calls = re.findall(rf"\barl_(?:{'|'.join(LOCKED)})\(((?:[^()]|\((?:[^()]|\([^()]*\))*\))*)\)", CALLERS)
    assert len(calls) == len(re.findall(rf"\barl_(?:{'|'.join(LOCKED)})\(", CALLERS)) >= len(LOCKED)
    assert set(re.findall(r"(\w+)\(", " ".join(calls))) <= {"SESSION", "arl_ns_add", "clock_now", "ns_of"}
