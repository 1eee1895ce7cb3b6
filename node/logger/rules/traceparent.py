"""W3C's `traceparent`, which names a span for another process or site: version, trace, span, flags.

https://www.w3.org/TR/trace-context/#traceparent-header
"""

import re
from typing import Final

TRACE_HEADER: Final = "traceparent"
TRACEPARENT_LENGTH: Final = 55
_SAMPLED: Final = re.compile(r"00-(?!0{32})[0-9a-f]{32}-(?!0{16})[0-9a-f]{16}-[0-9a-f][13579bdf]")


def extract_trace_id(traceparent: str) -> str:
    """Return the id of the trace."""
    return traceparent[3:35]


def sanitize_traceparent(value: object) -> str:
    """Return what another site sent if it is the traceparent of a recorded span; else nothing.

    With an unrecorded span as their parent, a site could keep its calls out of this site's traces.
    """
    return value if isinstance(value, str) and _SAMPLED.fullmatch(value) else ""
