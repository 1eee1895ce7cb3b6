"""The ways that stay open after a right was taken, as lines for people."""

from __future__ import annotations

from collections.abc import Iterable

from dmsweb.cli.common import answers
from dmsweb.cli.common.output import Output

PATHS_SHOWN = 5


def ways_lines(ways: Iterable[answers.CapWay]) -> list[str]:
    """Return for each way who gets in, for what, and the command that closes it."""
    lines = []
    for way in ways:
        paths = way["Capabilities"]
        lines.append(f"still open: {way['Through']}")
        if paths:
            more = f" and {len(paths) - PATHS_SHOWN} more" if len(paths) > PATHS_SHOWN else ""
            lines.append(f"  for:      {' '.join(paths[:PATHS_SHOWN])}{more}")
        lines += [f"  to close: {way['Command']}", f"            {way['Effect']}"]
    return lines


def told(out: Output, done: str, ways: Iterable[answers.CapWay]) -> None:
    """Print what was done, and then the ways that stay open."""
    for line in (done, *ways_lines(ways)):
        out.line(line)
