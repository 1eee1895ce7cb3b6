"""The HTTP headers and problem codes for repeating a request safely, and for warnings about affected work."""

import json
import re
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

from capabilities.rules.refusal import Refusal

KEY_HEADER: Final = "Idempotency-Key"
# Every response of the API has this header, with the seconds for which keys are kept.
SUPPORT_HEADER: Final = "DMS-Idempotency-TTL"
IN_PROGRESS: Final = "request_in_progress"
KEY_MAX_LENGTH: Final = 255
KEY_PATTERN: Final = re.compile(rf"[ -~]{{1,{KEY_MAX_LENGTH}}}")

CONFIRM_HEADER: Final = "DMS-Confirm"
ASK: Final = "ask"
AFFECTS_WORK: Final = "affects_work"
DELETES_DATA: Final = "deletes_data"
FIELD: Final = "AffectedWork"
DELETES_FIELD: Final = "DeletesData"
WARNINGS_HEADER: Final = "DMS-Affected-Work"
# By default, nginx takes 4 kB for all headers of a response.
HEADER_MAX_BYTES: Final = 2_500


@dataclass(frozen=True, slots=True)
class IdempotencyKey:
    """A caller's key, and the `request` that a repeat must equal. `step` counts the behaviors of one request."""

    value: str
    request: object
    step: int = 0


def parse_idempotency_key(header: str) -> str:
    """Return the key in a header, which may have it in quotes. Raise Refusal if it is not valid."""
    key = header[1:-1] if header.startswith('"') and header.endswith('"') else header
    if not KEY_PATTERN.fullmatch(key):
        detail = f"the header {KEY_HEADER} takes 1 to {KEY_MAX_LENGTH} printable ASCII characters"
        raise Refusal("invalid_request", detail, hint="send a random UUID")
    return key


def build_warning_headers(warnings: Sequence[str]) -> dict[str, str]:
    """Return the header with as many warnings as fit, as a JSON list; none without warnings."""
    shown = len(warnings)
    value = json.dumps(list(warnings))
    while len(value) > HEADER_MAX_BYTES:
        shown -= 1
        value = json.dumps([*warnings[:shown], f"and {len(warnings) - shown} more"])
    return {WARNINGS_HEADER: value} if warnings else {}
