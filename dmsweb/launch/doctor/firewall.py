"""Check of the firewall. Only a node's worker can prove it, so this reads the answer of the running site."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from dmsweb.launch.doctor.check import Check
from node.firewall.rules.standing import ACCEPT, COVER, State

NAME = "firewall"


def proved(answer: Mapping[str, Any]) -> Check:
    """Return the check for an answer of /dms/firewall/status."""
    detail, effect = answer["Detail"], answer["Effect"]
    if answer["State"] == State.OFF:
        return Check(NAME, False, detail, effect, "start the node without DMS_FIREWALL=off")
    if answer["State"] == State.FAILS:
        ways = [answer["Hint"].rstrip("."), "" if answer["AcceptedBy"] else f"accept the risk: {ACCEPT}"]
        return Check(NAME, False, detail, effect, "; or ".join(filter(None, ways)))
    if answer["Uncovered"]:
        keys = ", ".join(key[:8] for key in answer["Uncovered"])
        return Check(
            NAME, False, f"it does not cover {keys}", "that work reaches this machine and its network", COVER
        )
    return Check(NAME, True, detail)
