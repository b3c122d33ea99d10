"""Draw one second of contention as SVG, with a lane for each process that shows when it holds or waits."""

from __future__ import annotations

from collections.abc import Iterable
from pathlib import Path

SECOND = 600  # the width of one second
LEFT, LANE, HEAD = 130, 18, 40

Span = tuple[float, float, float]  # seconds in the picture: entered, left, asked
Lanes = list[list[Span]]


def cut(log: Iterable[tuple[float, float, float, str]], start: float) -> list[Span]:
    """Return the holds that overlap the second after `start`, with times relative to `start`."""
    moved = [(entered - start, left - start, asked - start) for entered, left, asked, _ in log]
    return [span for span in moved if span[1] > 0 and span[2] < 1]


def draw(shown: dict[str, Lanes], target: Path) -> None:
    """Write the picture, with the lanes of each library under its name."""
    height = 24 + sum(HEAD + LANE * len(lanes) for lanes in shown.values()) + 20
    lines = [
        f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {LEFT + SECOND + 20} {height}" '
        'font-family="system-ui, sans-serif" font-size="13" role="img" aria-labelledby="title">',
        '<title id="title">Who holds the lock during one second</title>',
        f'<rect width="{LEFT + SECOND + 20}" height="{height}" rx="8" fill="#fbfbfa"/>',
    ]
    top = 24
    for name, lanes in shown.items():
        lines.append(f'<text x="16" y="{top + 8}" font-weight="600" fill="#222">{name}</text>')
        top += 20
        for number, lane in enumerate(lanes, 1):
            lines.append(f'<text x="16" y="{top + 12}" fill="#666" font-size="12">process {number}</text>')
            for entered, left, asked in lane:
                lines += [
                    _bar(top + 6, 3, asked, entered, "#d8b365"),
                    _bar(top + 1, 13, entered, left, "#2e7d6b"),
                ]
            top += LANE
        top += HEAD - 20
    lines.append(
        f'<text x="{LEFT}" y="{top + 4}" fill="#666" font-size="12">one second; thick: holds the lock, thin: waits'
        "</text>"
    )
    target.write_text("\n".join([*lines, "</svg>", ""]))


def _bar(top: float, height: float, begin: float, end: float, colour: str) -> str:
    begin, end = max(begin, 0.0), min(end, 1.0)
    width = max(end - begin, 0.0) * SECOND
    return f'<rect x="{LEFT + begin * SECOND:.1f}" y="{top}" width="{width:.1f}" height="{height}" fill="{colour}"/>'
