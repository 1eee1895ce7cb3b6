"""A site whose release is too old is refused in both directions, by the release that it reports now."""

from typing import Any

import pytest

from capabilities.rules.refusal import Refusal
from capabilities.rules.version import RELEASE
from node.actors import invocation
from node.actors.rules.envelope import Envelope
from node.models import Peer
from node.peers.exclusions import clear_blocked_cache
from node.peers.rules.releases import RELEASE_TOO_OLD
from node.peers.services.hello import greet_peer
from node.peers.services.peers import upsert_peer
from node.peers.services.sending import HELLO, build_peer_destination, invoke_peer
from tests.support.node.fake_site import FakeSite
from tests.support.node.invitations import accept_invitation, create_invitation, get_problem_code, invoke
from tests.support.node.messaging import Sender, parse_reply

pytestmark = [pytest.mark.ci, pytest.mark.django_db(transaction=True, databases=["default", "nonces"])]
STATUS = "/public/status"
TOO_OLD = (
    f"there runs release 0.5.0, which cannot work with a site of release {RELEASE}: "
    "upgrade there to 0.7.0 or later"
)


def run_release(site: FakeSite, release: str) -> None:
    """Let the site answer as `release`. Release 0.5 refuses a hello with an endpoint."""

    def answer(envelope: Envelope) -> dict[str, Any]:
        if release == "0.5.0" and "Endpoint" in (envelope.payload() or {}):
            raise Refusal("invalid_request", "Endpoint: unknown field", status=400)
        return {"Version": release}

    site.answer = answer


def store_peer(site: FakeSite, release: str) -> Peer:
    upsert_peer(site.record(), Peer.Via.JOINED)
    Peer.objects.update(version=release)
    clear_blocked_cache()
    return Peer.objects.get()


def receive_from(here, site: FakeSite, behavior: str, **payload: object) -> dict[str, Any]:
    message = Sender(site.key).trusted().message(here.handle, behavior, payload, sender=site.actor)
    return parse_reply(invocation.receive(message.to_json()))


def list_errors(here) -> list[str]:
    return [peer["last_error"] for peer in invoke(here.root, "/dms/node/peers/list")["Peers"]]


def test_old_site_is_refused_in_both_directions(here, there):
    run_release(there, "0.5.0")
    peer = store_peer(there, "")
    with pytest.raises(Refusal) as hello:
        greet_peer(peer)
    with pytest.raises(Refusal) as request:
        invoke_peer(build_peer_destination(peer), STATUS, None)
    assert {envelope.behavior for envelope in there.seen} == {HELLO}
    assert [hello.value.detail, request.value.detail, *list_errors(here)] == [TOO_OLD] * 3
    assert receive_from(here, there, STATUS)["detail"] == TOO_OLD


def test_site_of_the_release_before_the_oldest_is_told_to_upgrade(here, there):
    run_release(there, "0.6.0")
    with pytest.raises(Refusal) as hello:
        greet_peer(store_peer(there, ""))
    assert hello.value.detail == TOO_OLD.replace("0.5.0", "0.6.0")
    assert receive_from(here, there, STATUS)["detail"] == hello.value.detail


def test_hello_of_an_old_site_is_refused_and_that_of_its_upgrade_is_not(here, there):
    store_peer(there, "")
    assert receive_from(here, there, HELLO, Time=there.now_ns(), Version="0.5.0")["detail"] == TOO_OLD
    assert list_errors(here) == [TOO_OLD]
    assert receive_from(here, there, HELLO, Time=there.now_ns(), Version="0.7.0")["Version"] == RELEASE
    assert list_errors(here) == [""]


@pytest.mark.parametrize("stored", ["0.5.0", ""])
def test_stored_release_does_not_refuse_a_site_that_has_been_upgraded(here, there, stored):
    run_release(there, "0.7.0")
    invoke_peer(build_peer_destination(store_peer(there, stored)), STATUS, None)
    assert there.seen[-1].behavior == STATUS
    store_peer(there, stored)
    assert receive_from(here, there, STATUS)["Status"] == "OK"


def test_old_site_is_refused_at_join_and_uses_the_same_link_after_its_upgrade(here, there):
    link = create_invitation(here)
    run_release(there, "0.5.0")
    assert get_problem_code(accept_invitation(here, link, there)) == RELEASE_TOO_OLD
    assert list_errors(here) == [TOO_OLD]
    run_release(there, "0.7.0")
    assert "Token" in accept_invitation(here, link, there)
    assert list_errors(here) == [""]
