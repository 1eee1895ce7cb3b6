"""Finds a machine or a site by the name that the list of machines shows.

Other sites choose their own names. So an id is never read as a name, this site's machines come first, and a name that
fits several sites is refused.
"""

from functools import cached_property
from typing import Final, NamedTuple

from django.db.models import QuerySet

from capabilities.key.rules.did import InvalidDidError, decode_did_key
from capabilities.key.rules.keys import PublicKey
from capabilities.people.guest_scope import is_guest_asking
from capabilities.people.naming import require_unique
from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal
from capabilities.selectors import get_site_identity
from node.actors.rules.handle import Handle
from node.models import Node, Peer
from node.peers.selectors.names import SiteNames, disambiguate_site_name
from node.selectors import find_node

OWN_SITE: Final = "your site"
NAMES_SHOWN_MAX: Final = 10


class Place(NamedTuple):
    """One machine, or all machines of a site with its host first. `site` is a DID."""

    site: str
    peer_ids: tuple[str, ...]

    @property
    def id(self) -> str:
        """The text that names it without doubt."""
        return self.peer_ids[0] if len(self.peer_ids) == 1 else self.site


def is_peer_id(text: str) -> bool:
    """Say whether a text is a well-formed peer id."""
    try:
        Handle.from_peer_id(text)
    except ValueError:
        return False
    return True


def is_node_at_site(node: Node, did: str) -> bool:
    """Say whether a node belongs to the site with this DID, which may be this site."""
    return (node.site or get_site_identity().did) == did


def map_peer_signing_keys(peer: Peer) -> dict[str, PublicKey]:
    """Return the peer ids of a site's nodes, each with the key that signs for it: the host key of the site."""
    try:
        key = decode_did_key(peer.did)
    except InvalidDidError:
        return {}
    node_ids = (peer.record or {}).get("peers") or {}
    return {key.peer_id(): key, **dict.fromkeys(map(str, node_ids), key)}


def qualify_machine_name(site_name: str, peer_id: str) -> str:
    """Return a site's name with the end of the peer id of one of its machines."""
    return f"{site_name[:51]} {peer_id[-12:]}".lstrip()


def select_nameable_sites() -> QuerySet[Peer]:
    """Return the other sites that the caller can name. A guest knows none."""
    return Peer.objects.none() if is_guest_asking() else Peer.objects.all()


def select_nameable_nodes() -> QuerySet[Node]:
    """Return the machines that the caller can name. A guest knows only those of this site."""
    return Node.objects.all() if is_guest_asking() else Node.known.all()


class MachineNames:
    """The names of machines and sites, in both directions. Other sites are read once, when they are first needed."""

    def __init__(self, *, with_blocked: bool = False) -> None:
        self._with_blocked = with_blocked

    @cached_property
    def _peers(self) -> list[Peer]:
        peers = select_nameable_sites()
        return list(peers if self._with_blocked else peers.filter(blocked_at=None))

    @cached_property
    def _stored_names(self) -> dict[tuple[str, str], str]:
        rows = select_nameable_nodes().values_list("site", "peer_id", "name")
        return {(site, peer_id): name for site, peer_id, name in rows}

    def format_name(self, peer: Peer, peer_id: str) -> str:
        """Return a name for a machine of another site that means no other machine."""
        name = self._stored_names.get((peer.did, peer_id)) or peer.name
        is_own = any(stored == name for (site, _), stored in self._stored_names.items() if not site)
        if (
            name not in ("", OWN_SITE)
            and not is_own
            and self._match_other_sites(name) == [Place(peer.did, (peer_id,))]
        ):
            return name
        return qualify_machine_name(peer.name, peer_id)

    def find_place(self, text: str) -> Place | None:
        """Return the machine or site with this name, peer id or DID. Raise Refusal if several sites fit."""
        if node := find_node(Node.objects.all(), text):
            return Place(get_site_identity().did, (node.peer_id,))
        if text == OWN_SITE:
            peer_ids = Node.objects.order_by("created_at", "pk").values_list("peer_id", flat=True)
            return Place(get_site_identity().did, tuple(peer_ids))
        return require_unique(
            (place for place in self._match_other_sites(text) if place.peer_ids),
            text,
            what="machines or sites",
            spell=lambda place: place.id,
            code="ambiguous_name",
        )

    def require_place(self, text: str) -> Place:
        """Return what `find_place` finds. Raise Refusal, with the known names, if there is nothing."""
        if place := self.find_place(text):
            return place
        site_names = SiteNames()
        names = [*Node.objects.order_by("name").values_list("name", flat=True)[:NAMES_SHOWN_MAX]]
        names += [site_names.name(peer.did) for peer in self._peers[:NAMES_SHOWN_MAX]]
        raise Refusal(
            "not_found",
            f"no machine or site is called {text[:200]!r}",
            status=404,
            hint=f"this site knows {', '.join(names)}; {DMS} machines shows them",
        )

    def _match_other_sites(self, text: str) -> list[Place]:
        if text.startswith("did:"):
            sites = (peer for peer in self._peers if peer.did == text)
            return [Place(peer.did, tuple(map_peer_signing_keys(peer))) for peer in sites]
        if is_peer_id(text):
            # Any site can list an id in its record, so the site that has bid with it comes first.
            dids = [site for site, peer_id in self._stored_names if peer_id == text]
            dids += [peer.did for peer in self._peers if text in map_peer_signing_keys(peer)]
            return [Place(did, (text,)) for did in dids[:1]]
        return self.places_by_name.get(text, [])

    @cached_property
    def places_by_name(self) -> dict[str, list[Place]]:
        """The other sites and their machines, under each of their names."""
        places_by_name: dict[str, list[Place]] = {}
        for peer in self._peers:
            peer_ids = tuple(map_peer_signing_keys(peer))
            places = {
                name: Place(peer.did, (peer_id,))
                for peer_id in peer_ids
                for name in (
                    self._stored_names.get((peer.did, peer_id), ""),
                    qualify_machine_name(peer.name, peer_id),
                )
            }
            # The machine that has bid first has the name of its site. That name means the whole site.
            for name in (peer.name, disambiguate_site_name(peer.name, peer.did)):
                places[name] = Place(peer.did, peer_ids)
            for name in filter(None, places):
                places_by_name.setdefault(name, []).append(places[name])
        return places_by_name


def find_site(text: str) -> Peer | None:
    """Return the known site with this DID or name, or with a machine of this name. Raise Refusal if several fit."""
    if text.startswith("did:"):
        return select_nameable_sites().filter(did=text).first()
    if is_peer_id(text):
        return select_nameable_sites().filter(did=Handle.from_peer_id(text).did).first()
    places = MachineNames(with_blocked=True).places_by_name.get(text, [])
    sites = Peer.objects.filter(did__in=[place.site for place in places])
    return require_unique(sites, text, what="known sites", spell=lambda site: site.did, code="ambiguous_name")
