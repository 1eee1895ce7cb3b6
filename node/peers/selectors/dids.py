"""Turns the name of an account, a machine or a site into a DID, for commands that grant or examine rights."""

from capabilities.models import Identity
from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal
from node.actors.rules.handle import Handle
from node.models import Node, Peer
from node.peers.selectors.machines import find_site, is_peer_id


def resolve_did(text: str, *, grants: bool) -> str:
    """Return the DID that a text names. A DID and an empty text stay as they are. Raise Refusal.

    Accounts come first, then this site's machines. A lent machine stands for its site. Any site can say hello under
    any name, so if the caller `grants` something, only the name of a site that came by an invitation counts.
    """
    if not text or text.startswith("did:"):
        return text
    if is_peer_id(text):
        return Handle.from_peer_id(text).did
    if account := Identity.objects.filter(user__username=text).first():
        return account.did
    if node := Node.objects.filter(name=text).select_related("identity").first():
        return node.identity.did
    site = find_site(text)
    if site is None:
        raise Refusal(
            "not_found",
            f"no account, machine or site is called {text[:200]!r}",
            status=404,
            hint=f"give a name from `{DMS} people list` or `{DMS} machines`; a DID works, too",
        )
    if grants and site.via not in (Peer.Via.INVITED, Peer.Via.JOINED):
        raise Refusal(
            "unverified_name",
            f"a site that came without an invitation calls itself {text!r}, as any site could",
            status=409,
            hint="ask the person whom you mean for their DID, and give that",
        )
    return site.did
