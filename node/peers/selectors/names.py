"""Names of sites, as pages, API, plans, timelines and refusals show them.

Each site chooses its own name, so two may have the same one, or that of this site. Then the end of the DID follows it.
"""

from collections import Counter
from functools import cached_property

from django.db.models import Q

from capabilities.models import Anchor, Identity
from capabilities.selectors import CONTEXT
from capabilities.services import get_did_suffix
from node.models import Peer
from node.selectors import get_own_site_name

ENDING = 6
NAME_MAX = 150


class SiteNames:
    """Names of sites by their DIDs. The database is read when the first name of another site is needed."""

    @cached_property
    def _peers(self) -> dict[str, Peer]:
        peers = Peer.objects.only("did", "name", "blocked_at", "last_seen_at", "last_error_at")
        return {peer.did: peer for peer in peers}

    @cached_property
    def _name_counts(self) -> Counter[str]:
        names = [get_own_site_name(), *(peer.name for peer in self._peers.values())]
        return Counter(name.casefold() for name in names)

    @cached_property
    def _names_without_peer(self) -> dict[str, str]:
        """The names of former sites, and of guest accounts, which stand where a guest site would."""
        parted = Anchor.objects.filter(context=CONTEXT, kind__in=(Anchor.Kind.ENDED, Anchor.Kind.REMOVED))
        is_former_site = Q(kind=Identity.Kind.PEER, did__in=parted.values("key"))
        guests = Identity.objects.filter(is_former_site | Q(kind=Identity.Kind.GUEST))
        return dict(guests.values_list("did", "name"))

    def name(self, did: str) -> str:
        """Return the name of a site: its DID where it has no name here, and empty for this site."""
        peer = self.find_peer(did)
        if peer is None and did and (name := self._names_without_peer.get(did)):
            return disambiguate_site_name(name, did) if self._name_counts[name.casefold()] else name
        if peer is None or not peer.name:
            return did
        return (
            peer.name
            if self._name_counts[peer.name.casefold()] == 1
            else disambiguate_site_name(peer.name, did)
        )

    def find_peer(self, did: str) -> Peer | None:
        """Return the peer with this DID; None for this site and for one that is no longer known."""
        return self._peers.get(did) if did else None


def get_site_name(did: str) -> str:
    """Return the name of a site for people; its DID where it has no name here."""
    return SiteNames().name(did)


def disambiguate_site_name(name: str, did: str) -> str:
    """Return a name that several sites have, with the end of the DID."""
    return f"{name} (…{did[-ENDING:]})"


def derive_peer_identity_name(did: str) -> str:
    """Return the name for the identity of another site's DID: the name of the site, else the end of the DID."""
    name = get_site_name(did)
    return get_did_suffix(did) if name == did else name[:NAME_MAX]


def rename_peer_identity(peer: Peer) -> None:
    """Give the site's identity, which owns things and acts here, the name of the site."""
    name = derive_peer_identity_name(peer.did)
    Identity.objects.filter(did=peer.did, kind=Identity.Kind.PEER).exclude(name=name).update(name=name)
