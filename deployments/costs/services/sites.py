"""The other sites, as people name them in requests about costs."""

from functools import cached_property

from capabilities.models import Identity
from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal
from node.models import Peer
from node.peers.selectors.machines import find_site
from node.peers.selectors.names import SiteNames


class BillingSiteNames(SiteNames):
    """Names of sites, also of those whose agreement with this one has ended."""

    @cached_property
    def _former(self) -> dict[str, str]:
        return dict(Identity.objects.filter(kind=Identity.Kind.PEER).values_list("did", "name"))

    def name(self, did: str) -> str:
        return super().name(did) if self.find_peer(did) else self._former.get(did) or did


def require_known_site(text: str) -> Peer:
    """Return the known site with this name or DID. Raise Refusal."""
    if site := find_site(text):
        return site
    detail = f"no other site is called {text!r}"
    raise Refusal(
        "not_found", detail, status=404, hint=f"give its DID, which {DMS} machines peers list shows"
    )


def resolve_site_did(text: str) -> str:
    """Return the DID of a site with this name or DID, which need not be known any more; empty for an empty text."""
    return text if not text or text.startswith("did:") else require_known_site(text).did
