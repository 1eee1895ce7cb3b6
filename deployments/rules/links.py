"""The measured latency and bandwidth of a link between two machines."""

import math
from typing import TypedDict


class LinkMeasure(TypedDict, total=False):
    """The latency and bandwidth of a link between two machines, or the `error` that prevented their measurement."""

    source: str
    target: str
    by: str
    rtt_ms: float | None
    bw_kbps: float | None
    error: str


def read_bandwidth_kbps(link: LinkMeasure) -> float | None:
    """Return the measured bandwidth in kbit/s; None if it was not requested.

    Within a site it counts as unlimited, and after a failed measurement as 0.
    """
    if "bw_kbps" not in link:
        return None
    if link["bw_kbps"] is None:
        return math.inf if link.get("rtt_ms") is not None else 0.0
    return float(link["bw_kbps"])
