"""Check of the libp2p network."""

from __future__ import annotations

from capabilities.rules.product import ROOT
from dmsweb.launch import optional
from dmsweb.launch.doctor.check import Check
from node.peers.rules import hosting


def packages() -> Check:
    """Check whether the packages of the libp2p host are installed. Without them the site uses only HTTPS."""
    if not hosting.is_p2p_enabled():
        return Check("libp2p", True, "off (DMS_P2P): this site uses only HTTPS")
    why = optional.missing(ROOT)
    if not why:
        return Check("libp2p", True, "installed")
    return Check(
        "libp2p",
        False,
        why,
        f"{hosting.HTTPS_ONLY_TEXT}: it has no gossip, and cannot find sites without an HTTPS address",
        f"{optional.hint()}, then start again",
    )
