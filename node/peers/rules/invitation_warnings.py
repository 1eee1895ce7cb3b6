"""Warnings for the inviter of a site: who cannot use the link, and what would help."""

from node.peers.rules.endpoint import ConnectionMode, EndpointAddress
from node.peers.rules.invitations import POOL, InvitationLink
from node.site.rules import CONNECT_COMMAND, list_site_invitation_warnings


def list_link_warnings(link: InvitationLink, mode: ConnectionMode, *, may_consent: bool) -> list[str]:
    """Return the warnings about a new link. `may_consent`: the inviter can change the mode."""
    if link.endpoint is not None:
        return _list_endpoint_warnings(link.endpoint, mode)
    warnings = list_site_invitation_warnings(link.addresses)
    if not warnings and POOL in link.offers and mode is ConnectionMode.NOT_ASKED:
        warnings.append(
            f"to pool with a site behind a home router, run `{CONNECT_COMMAND}`, and invite again"
        )
    if warnings and not may_consent:
        warnings.append("only an administrator of this site can change how sites connect, so ask one")
    return warnings


def _list_endpoint_warnings(endpoint: EndpointAddress, mode: ConnectionMode) -> list[str]:
    warnings = []
    if mode is ConnectionMode.ANYWHERE and not endpoint.relay_url:
        warnings.append(
            "this site has reached no relay, so the link may work only within its network. "
            "Check the internet connection, and invite again"
        )
    return warnings
