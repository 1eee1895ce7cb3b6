"""The settings that decide whether a site runs a libp2p host, and from when. Standard library only."""

from __future__ import annotations

import os

from capabilities.rules.hosts import is_loopback_host

WITHOUT_LIBP2P_TEXT = "this site uses only HTTPS, and its iroh endpoint if that is on"
P2P_VARIABLES = ("DMS_P2P", "DMS_P2P_LISTEN", "DMS_P2P_ANNOUNCE", "DMS_P2P_BOOTSTRAP", "BOOTSTRAP_PEERS")


def is_p2p_enabled() -> bool:
    """Say whether the libp2p network is enabled; DMS_P2P=off disables it."""
    return os.environ.get("DMS_P2P", "on").strip().lower() not in ("off", "0", "no", "false")


def needs_p2p_host_at_start(bind: str) -> bool:
    """Say whether a site needs the host before it knows another one: a setting asks, or other machines can reach it."""
    is_configured = any(os.environ.get(name, "").strip() for name in P2P_VARIABLES)
    return is_configured or os.environ.get("DMS_ADVERTISE") == "none" or not is_loopback_host(bind)
