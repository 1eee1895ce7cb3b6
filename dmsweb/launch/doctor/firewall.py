"""Check of the firewall. Only a node's worker can prove it, so this reads the answer of the running site."""

from collections.abc import Mapping
from typing import Any

from dmsweb.launch.check_result import CheckResult
from node.firewall.rules.standing import ACCEPT, COVER, State

NAME = "firewall"


def check_firewall_status(response: Mapping[str, Any]) -> CheckResult:
    """Return the check for an answer of /dms/firewall/status."""
    detail, effect = response["Detail"], response["Effect"]
    if response["State"] == State.OFF:
        return CheckResult(NAME, False, detail, effect, "start the node without DMS_FIREWALL=off")
    if response["State"] == State.FAILS:
        remedies = [
            response["Hint"].rstrip("."),
            "" if response["AcceptedBy"] else f"accept the risk: {ACCEPT}",
        ]
        return CheckResult(NAME, False, detail, effect, "; or ".join(filter(None, remedies)))
    if response["Uncovered"]:
        keys = ", ".join(key[:8] for key in response["Uncovered"])
        return CheckResult(
            NAME, False, f"it does not cover {keys}", "that work reaches this machine and its network", COVER
        )
    return CheckResult(NAME, True, detail)
