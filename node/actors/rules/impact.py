"""How warnings about affected work travel over HTTP."""

import json
from collections.abc import Sequence
from typing import Final

CONFIRM_HEADER: Final = "DMS-Confirm"
ASK: Final = "ask"
AFFECTS_WORK: Final = "affects_work"
DELETES_DATA: Final = "deletes_data"
FIELD: Final = "AffectedWork"
DELETES_FIELD: Final = "DeletesData"
WARNINGS_HEADER: Final = "DMS-Affected-Work"
# By default, nginx takes 4 kB for all headers of a response.
HEADER_MAX_BYTES: Final = 2_500


def build_warning_headers(warnings: Sequence[str]) -> dict[str, str]:
    """Return the header with as many warnings as fit, as a JSON list; none without warnings."""
    shown = len(warnings)
    value = json.dumps(list(warnings))
    while len(value) > HEADER_MAX_BYTES:
        shown -= 1
        value = json.dumps([*warnings[:shown], f"and {len(warnings) - shown} more"])
    return {WARNINGS_HEADER: value} if warnings else {}
