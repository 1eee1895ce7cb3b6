"""Check of the programs from which a node makes its firewall and the routers of private networks."""

import os
import shutil
from pathlib import Path

from dmsweb.launch.doctor.check import CheckResult

NAME = "network_programs"
# The Debian package of each program.
FIREWALL = {"nft": "nftables", "ip": "iproute2"}
ROUTER = FIREWALL | {"busybox": "busybox-static", "wg": "wireguard-tools", "dnsmasq": "dnsmasq-base"}
CARRIER = "wireguard-go"
KERNEL_MODULE = Path("/sys/module/wireguard")
SBIN_PATH = "/usr/local/sbin:/usr/sbin:/sbin"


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
