"""Check of the libp2p network."""

from __future__ import annotations

from capabilities.rules.product import ROOT
from dmsweb.launch import p2p_packages
from dmsweb.launch.doctor.check import CheckResult
from node.peers.rules import hosting


def check_libp2p_packages() -> CheckResult:
    """Check whether the packages of the libp2p host are installed. Without them the site uses only HTTPS."""
    if not hosting.is_p2p_enabled():
        return CheckResult("libp2p", True, "off (DMS_P2P): this site uses only HTTPS")
    reason = p2p_packages.describe_why_missing(ROOT)
    if not reason:
        return CheckResult("libp2p", True, "installed")
    return CheckResult(
        "libp2p",
        False,
        reason,
        f"{hosting.HTTPS_ONLY_TEXT}: it has no gossip, and cannot find sites without an HTTPS address",
        f"{p2p_packages.describe_how_to_install()}, then start again",
    )
