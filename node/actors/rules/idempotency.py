"""The headers and problem codes with which a client repeats a request safely."""

import re
from dataclasses import dataclass
from typing import Final

from capabilities.rules.refusal import Refusal

KEY_HEADER: Final = "Idempotency-Key"
# Every response of the API has this header, with the seconds for which keys are kept.
SUPPORT_HEADER: Final = "DMS-Idempotency-TTL"
IN_PROGRESS: Final = "request_in_progress"
KEY_MAX_LENGTH: Final = 255
KEY_PATTERN: Final = re.compile(rf"[ -~]{{1,{KEY_MAX_LENGTH}}}")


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
