"""What sites are called: as they say, told apart where two say the same, also where a site owns something here."""

from collections.abc import Iterator

import pytest

from capabilities.models import Identity
from capabilities.services import ensure_peer_identity
from node.models import Node, Peer
from node.peers.selectors.names import SiteNames, derive_peer_identity_name, get_site_name
from node.peers.services.peers import upsert_peer
from node.peers.services.remote_nodes import choose_remote_node_name
from tests.support.node.fake_site import FakeSite
from tests.support.node.messaging import LocalSite, create_local_site

pytestmark = pytest.mark.django_db(transaction=True, databases=["default", "nonces"])


@pytest.fixture
def here() -> Iterator[LocalSite]:
    with create_local_site() as made:
        yield made


def learned(name: str) -> Peer:
    return upsert_peer(FakeSite(name=name).record(), Peer.Via.JOINED)


def test_site_name_is_its_announced_name_or_else_its_did(here: LocalSite) -> None:
    lab, nameless = learned("lab"), learned("")
    assert (get_site_name(lab.did), get_site_name(nameless.did)) == ("lab", nameless.did)
    assert (get_site_name("did:key:zNobody"), get_site_name("")) == ("did:key:zNobody", "")
    assert derive_peer_identity_name("did:key:zNobodyKnownHere") == "odyKnownHere"


def test_sites_with_the_same_name_get_a_did_suffix(here: LocalSite) -> None:
    own = Node.objects.get().name
    one, other, same = learned("lab"), learned("Lab"), learned(own)
    names = SiteNames()
    assert names.name(one.did) == f"lab (…{one.did[-6:]})"
    assert names.name(other.did) == f"Lab (…{other.did[-6:]})"
    assert names.name(same.did) == f"{own} (…{same.did[-6:]})"
    assert (
        choose_remote_node_name(Peer(did=other.did, name="lab"), "12D3KooWabcdefghijkl") == "lab abcdefghijkl"
    )


def test_identity_of_a_peer_follows_its_site_name(here: LocalSite) -> None:
    other = FakeSite(name="lab")
    assert ensure_peer_identity(other.did, derive_peer_identity_name).name == other.did[-12:]
    upsert_peer(other.record(), Peer.Via.HELLO)
    assert Identity.objects.get(did=other.did).name == "lab"
    upsert_peer(other.record(name="physics"), Peer.Via.HELLO)
    assert Identity.objects.get(did=other.did).name == "physics"
    known = learned("chemistry")
    assert ensure_peer_identity(known.did, derive_peer_identity_name).name == "chemistry"


def test_peer_cannot_rename_a_user_or_node_identity(here: LocalSite) -> None:
    other = FakeSite(name="admin")
    Identity.objects.create(did=other.did, kind=Identity.Kind.USER, name="alice")
    upsert_peer(other.record(), Peer.Via.JOINED)
    assert Identity.objects.get(did=other.did).name == "alice"
