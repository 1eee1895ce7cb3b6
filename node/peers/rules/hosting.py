"""The settings that decide whether a site runs a libp2p host. Standard library only."""

import os

WITHOUT_LIBP2P_TEXT = "this site uses only HTTPS, and its iroh endpoint if that is on"
NOT_NEEDED_TEXT = "not needed; DMS_P2P=on starts it"
P2P_VARIABLES = ("DMS_P2P", "DMS_P2P_LISTEN", "DMS_P2P_ANNOUNCE", "DMS_P2P_BOOTSTRAP", "BOOTSTRAP_PEERS")


def is_p2p_allowed() -> bool:
    """Say whether the site may start a libp2p host; DMS_P2P=off forbids it."""
    return os.environ.get("DMS_P2P", "").strip().lower() not in ("off", "0", "no", "false")


def is_p2p_configured() -> bool:
    """Say whether a setting asks for the host. Otherwise it starts only for a site that has no other route."""
    has_setting = any(os.environ.get(name, "").strip() for name in P2P_VARIABLES)
    return is_p2p_allowed() and (has_setting or os.environ.get("DMS_ADVERTISE", "").strip() == "none")
