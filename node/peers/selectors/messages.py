"""The table of undelivered messages to all peers, filtered, one page at a time."""

from collections.abc import Mapping
from dataclasses import dataclass

from django.core.paginator import Page, Paginator
from django.db.models import Q

from capabilities.models import Identity
from node.models import Outgoing, Peer
from node.peers.selectors.names import SiteNames
from node.peers.selectors.peers import SEARCH_MAX
from node.peers.services.outgoing import REVOKE
from node.selectors import outgoing_visible_to, peers_visible_to

ROWS = 50
DESCRIPTIONS = {REVOKE: "revocation of a token"}


@dataclass(frozen=True, slots=True)
class OutgoingListRow:
    """A message and the name of its receiver."""

    row: Outgoing
    site: str

    @property
    def words(self) -> str:
        """The content of the message in words; its behavior where there are none."""
        return DESCRIPTIONS.get(self.row.behavior, self.row.behavior)

    @property
    def subject(self) -> str:
        """The DID whose token a revocation concerns; empty for other messages."""
        parts = self.row.key.split("#")
        return parts[1] if self.row.behavior == REVOKE and len(parts) > 1 else ""


@dataclass(frozen=True, slots=True)
class OutgoingListing:
    """One page of the table with its filter; `peer` None: messages to all sites."""

    page: Page[Outgoing]
    lines: list[OutgoingListRow]
    search: str
    state: str
    peer: Peer | None
    waiting: int
    undelivered: int

    @property
    def filtered(self) -> bool:
        """Whether the filter leaves anything out."""
        return bool(self.search or self.state or self.peer)


def build_outgoing_listing(identity: Identity, params: Mapping[str, str]) -> OutgoingListing:
    """Return the messages that the person may see, undelivered ones first.

    `q`: a part of the site, DID, behavior or reason; `state`: waiting or undelivered; `site`: the number of one site.
    """
    search, state, site = (
        params.get("q", "").strip()[:SEARCH_MAX],
        params.get("state", ""),
        params.get("site", ""),
    )
    peer = (
        peers_visible_to(identity).filter(pk=int(site)).first()
        if site.isdecimal() and len(site) < 10
        else None
    )
    messages = outgoing_visible_to(identity).defer("payload")
    if peer:
        messages = messages.filter(peer=peer)
    if search:
        named = Q(peer__name__icontains=search) | Q(peer__did__icontains=search) | Q(key__icontains=search)
        messages = messages.filter(named | Q(behavior__icontains=search) | Q(last_error__icontains=search))
    counts = {name: messages.filter(state=name).count() for name in Outgoing.State.values}
    if state in counts:
        messages = messages.filter(state=state)
    # "undelivered" comes before "waiting" in the alphabet, too.
    page = Paginator(messages.order_by("state", "created_at", "pk"), ROWS).get_page(params.get("page"))
    names = SiteNames()
    lines = [OutgoingListRow(row, names.name(row.peer.did)) for row in page.object_list]
    return OutgoingListing(
        page=page,
        lines=lines,
        search=search,
        state=state if state in counts else "",
        peer=peer,
        waiting=counts[Outgoing.State.WAITING],
        undelivered=counts[Outgoing.State.UNDELIVERED],
    )
