"""Predicts that a private network would span home routers.

Sites connect through such routers with iroh, but private networks use WireGuard, which needs one reachable machine.
"""

from collections.abc import Collection, Iterable

from capabilities.rules.hosts import is_loopback_host, is_public
from deployments.bids.services.bid_terms import resolve_public_hosts
from deployments.ensemble.problems import Problem
from deployments.rules.machines import build_home_routers_warning
from node.models import Peer
from node.selectors import get_own_site_name, host_node


def find_sites_behind_routers() -> dict[str, str]:
    """Return the names of the sites that this one reaches only through its iroh endpoint, by DID."""
    peers = Peer.objects.filter(blocked_at=None).exclude(endpoint_key="")
    return {peer.did: str(peer) for peer in peers if peer.way == "iroh"}


def list_home_router_warnings(sites: Collection[str], machine_hosts: Iterable[str] = ()) -> list[Problem]:
    """Return a warning if a network spans `sites`, and none of its machines is known to be reachable.

    `sites` are DIDs, with an empty one for this site. `machine_hosts` are the addresses in the bids.
    """
    if len(sites) < 2:
        return []
    names = find_sites_behind_routers() | {"": get_own_site_name()}
    if any(site not in names for site in sites):
        return []
    # The site's own machine can relay for the others, even if it runs nothing.
    own_hosts = resolve_public_hosts([host_node()]).values()
    if any(map(_is_public_host, (*machine_hosts, *own_hosts))):
        return []
    return [build_home_routers_warning(sorted(names[site] for site in sites))]


def _is_public_host(host: str) -> bool:
    try:
        return is_public(host)
    except ValueError:
        return "." in host and not (is_loopback_host(host) or host.endswith((".local", ".lan", ".home.arpa")))
