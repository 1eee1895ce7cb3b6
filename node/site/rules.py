"""The names under which a site is reached, and whether another machine can use them."""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from urllib.parse import urlsplit

from capabilities.rules.hosts import is_loopback_host
from capabilities.rules.product import DMS
from node.peers.rules.multiaddr import is_multiaddr

CONNECT_COMMAND = f"{DMS} machines connection anywhere"
# With 0.0.0.0, the site would not know which address to publish. Without TLS, other sites would refuse it.
LISTEN_HINT = (
    f"stop the site with `{DMS} site down` and start it with `DMS_TLS=self {DMS} up --bind ADDRESS`, "
    "where ADDRESS is this machine's address in the network"
)


@dataclass(frozen=True, slots=True)
class PublicNames:
    """The site's address, the `earlier` one that stays open, and the `domain` of its services. Each may be empty."""

    address: str = ""
    earlier: str = ""
    domain: str = ""

    @property
    def addresses(self) -> list[str]:
        """The addresses at which the site answers."""
        return [address for address in (self.address, self.earlier) if address]

    @property
    def hosts(self) -> list[str]:
        """The hosts of these addresses."""
        return [extract_address_host(address) for address in self.addresses]


def extract_address_host(address: str) -> str:
    """Return the host of a web address or a multiaddr as a Host header has it, without the port."""
    host = address.split("/")[2] if is_multiaddr(address) else urlsplit(address).hostname or ""
    return f"[{host}]" if ":" in host else host


def find_loopback_only_host(addresses: Iterable[str]) -> str:
    """Return the first host of these addresses if only this machine reaches all of them; otherwise nothing."""
    hosts = [extract_address_host(address) for address in addresses]
    return hosts[0] if hosts and all(is_loopback_host(host.strip("[]")) for host in hosts) else ""


def list_invitation_warnings(addresses: Iterable[str]) -> list[str]:
    """Return the warning about an invitation of a person or a worker node, if no other machine can use it."""
    host = find_loopback_only_host(addresses)
    warning = (
        f"the invitation points to {host}, so it works only on this machine. Put the site behind a proxy and enter "
        f"that address on the page Settings, or {LISTEN_HINT}. Then invite again"
    )
    return [warning] if host else []


def list_site_invitation_warnings(addresses: Sequence[str]) -> list[str]:
    """Return the warning about an invitation that has only these addresses, if other sites cannot use them."""
    if host := find_loopback_only_host(addresses):
        problem = f"the invitation points to {host}, so it works only on this machine"
    elif addresses and all(address.startswith("http://") for address in addresses):
        problem = f"the invitation points to {addresses[0]}, and other sites refuse plain HTTP by default"
    else:
        return []
    return [
        f"{problem}. Run `{CONNECT_COMMAND}`, and invite again. Within one network, you can instead {LISTEN_HINT}"
    ]
