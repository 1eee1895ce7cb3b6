"""Check of the libp2p network."""

from __future__ import annotations

from capabilities.rules.product import ROOT
from dmsweb.launch import p2p_packages
from dmsweb.launch.doctor.check import CheckResult
from node.peers.rules import hosting


def check_libp2p_packages() -> CheckResult:
    """Check whether the packages of the libp2p host are installed."""
    if not hosting.is_p2p_enabled():
        return CheckResult("libp2p", True, f"off (DMS_P2P): {hosting.WITHOUT_LIBP2P_TEXT}")
    reason = p2p_packages.describe_why_missing(ROOT)
    if not reason:
        return CheckResult("libp2p", True, "installed")
    return CheckResult(
        "libp2p",
        False,
        reason,
        f"{hosting.WITHOUT_LIBP2P_TEXT}: it has no gossip, and cannot find sites that use only libp2p",
        f"{p2p_packages.describe_how_to_install()}, then start again",
    )
