"""Checks of what networking needs: the libp2p packages, and the programs for the firewall and private networks."""

import os
import shutil
from pathlib import Path

from capabilities.rules.product import ROOT
from dmsweb.home import Home
from dmsweb.launch import p2p_packages
from dmsweb.launch.check_result import CheckResult
from node.peers.rules import hosting

NAME = "network_programs"
# The Debian package of each program.
FIREWALL = {"nft": "nftables", "ip": "iproute2"}
ROUTER = FIREWALL | {"busybox": "busybox-static", "wg": "wireguard-tools", "dnsmasq": "dnsmasq-base"}
CARRIER = "wireguard-go"
KERNEL_MODULE = Path("/sys/module/wireguard")
SBIN_PATH = "/usr/local/sbin:/usr/sbin:/sbin"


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


def check_network_programs() -> CheckResult:
    """Say which of these programs are missing."""
    in_kernel = KERNEL_MODULE.exists()
    wanted = ROUTER if in_kernel else ROUTER | {CARRIER: CARRIER}
    path = f"{os.environ.get('PATH', os.defpath)}:{SBIN_PATH}"
    missing = [name for name in wanted if not shutil.which(name, path=path)]
    if not missing:
        return CheckResult(
            NAME, True, ", ".join(wanted) + ("; the kernel has WireGuard" if in_kernel else "")
        )
    cost = "containers here find no container on another machine by name"
    if FIREWALL.keys() & missing:
        cost = f"the node has no firewall and declines the containers of guests; {cost}"
    packages = " ".join(wanted[name] for name in missing)
    return CheckResult(
        NAME, False, f"not installed: {', '.join(missing)}", cost, f"apt-get install {packages}"
    )
