"""Check of the libp2p network."""

from capabilities.rules.product import ROOT
from dmsweb.home import Home
from dmsweb.launch import p2p_packages
from dmsweb.launch.doctor.check import CheckResult
from node.peers.rules import hosting


def check_libp2p_packages(home: Home) -> CheckResult:
    """Check whether the packages of the libp2p host are installed, if the site needs them."""
    if not hosting.is_p2p_allowed():
        return CheckResult("libp2p", True, f"off (DMS_P2P): {hosting.WITHOUT_LIBP2P_TEXT}")
    if not hosting.is_p2p_configured() and not home.p2p_needed_file.exists():
        return CheckResult("libp2p", True, hosting.NOT_NEEDED_TEXT)
    reason = p2p_packages.describe_why_missing(ROOT)
    if not reason:
        return CheckResult("libp2p", True, "installed")
    return CheckResult(
        "libp2p",
        False,
        reason,
        f"{hosting.WITHOUT_LIBP2P_TEXT}: it cannot reach sites that use only libp2p",
        f"{p2p_packages.describe_how_to_install()}, then start again",
    )
