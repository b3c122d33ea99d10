"""docs/constants.rst lists every timing constant of the source, with the same value."""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Iterator
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[2]
PAGE = (ROOT / "docs/constants.rst").read_text()
SOURCES: dict[str, str] = defaultdict(str)  # by file name, which several folders may have
for path in [*(ROOT / "src").rglob("*.[ch]"), *(ROOT / "aioredlock_c").rglob("*.py")]:
    if path.name not in {"__init__.py", "demo.py", "testing.py"}:
        SOURCES[path.name] += re.sub(r"[\\\s]+", " ", path.read_text())
PLACE = re.compile(r"``(\w+\.\w+)``: (``[^`]+``(?:, ``[^`]+``)*)")
NUMBER = re.compile(r"(?<![^\s(])(\d+(?:,\d{3})*(?:\.\d+)?)( ms| s)?\b")
CONSTANT = re.compile(r"#define (\w+) \(\d+ \* ARL_(?:MS|SECOND)\)| ([A-Z_]+) = \d+\.\d+ #")
# The page assumes a TTL of 10 s.
KNOWN = {"ARL_MS": 0.001, "ARL_SECOND": 1.0, "ttl": 10.0, "lease": 10.0, "period": float}


def value_of(name: str, file: str) -> float | None:
    """Return the value of a constant, argument or expression in seconds, or None if the file lacks it."""
    source = SOURCES[file]
    if found := re.search(rf"\b{name}(?:: \w+)?(?: =)? \(?(\d[\d.e]*(?: \* ARL_\w+)?)", source):
        return float(eval(found[1], {}, KNOWN))
    if name not in source:
        return None
    value = float(eval(re.sub(r"\w+->", "", name), {}, KNOWN))
    return value / 1000 if file == "scripts.c" else value


def problems(page: str) -> Iterator[str]:
    named = set()
    for row in page.split("\n   * - ")[1:]:
        what, documented, place, *_ = [*re.split(r"\n     -", row), "", ""]
        values = []
        for file, names in PLACE.findall(" ".join(place.split())):
            for name in re.findall(r"``([^`]+)``", names):
                named.add((file, name))
                values.append(value_of(name, file))
        if not values:
            continue
        numbers = NUMBER.findall(" ".join(documented.split()))
        same = len(numbers) == len(values)
        for (number, unit), value in zip(numbers, values, strict=False):
            digits = len(number.partition(".")[2])
            factor = 1000 if unit == " ms" else 1
            same &= value is not None and round(value * factor, digits) == float(number.replace(",", ""))
        if not same:
            yield f"{what}: the page says {numbers}, the source {values}"
    for file, source in SOURCES.items():
        for names in CONSTANT.findall(source):
            if (file, "".join(names)) not in named:
                yield f"{file}: {''.join(names)} is not on the page"


def test_the_page_and_the_source_agree() -> None:
    assert list(problems(PAGE)) == []


@pytest.mark.parametrize(
    ("old", "new"),
    [
        ("3.3 s", "3.4 s"),
        ("800 ms", "801 ms"),
        ("`STAY_AFTER`", "`STAYS`"),
        ("`ATTEMPT_STAGGER`", "`LATE_TIMER_THRESHOLD`"),
    ],
)
def test_a_difference_is_found(old: str, new: str) -> None:
    assert old in PAGE
    assert list(problems(PAGE.replace(old, new)))
