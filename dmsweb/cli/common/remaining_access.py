"""The ways that stay open after a right was taken, as lines for people."""

from collections.abc import Iterable

from dmsweb.cli.common.output import Output
from dmsweb.client import answers

PATHS_SHOWN = 5


def describe_remaining_access(routes: Iterable[answers.PermissionsWay]) -> list[str]:
    """Return for each way who gets in, for what, and the command that closes it."""
    lines = []
    for route in routes:
        paths = route["Capabilities"]
        lines.append(f"still open: {route['Through']}")
        if paths:
            more = f" and {len(paths) - PATHS_SHOWN} more" if len(paths) > PATHS_SHOWN else ""
            lines.append(f"  for:      {' '.join(paths[:PATHS_SHOWN])}{more}")
        lines += [f"  to close: {route['Command']}", f"            {route['Effect']}"]
    return lines


def print_remaining_access(out: Output, summary: str, routes: Iterable[answers.PermissionsWay]) -> None:
    """Print what was done, and then the ways that stay open."""
    for line in (summary, *describe_remaining_access(routes)):
        out.print_line(line)
