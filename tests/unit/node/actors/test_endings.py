"""A site that ends an agreement tells the other one, whose operators are notified."""

from unittest.mock import patch

import pytest

from node.actors import invocation
from node.actors.rules.handle import Handle
from node.models import NodeEvent, Peer
from node.notices.models import Notice
from node.peers.services import endings
from tests.support.node.fake_site import FakeSite, make_reachable
from tests.support.node.invitations import accept_invitation, create_invitation, invoke
from tests.support.node.messaging import LocalSite, Sender, parse_reply
from workers.tasks.peers import announce_agreement_end

pytestmark = [pytest.mark.ci, pytest.mark.django_db(transaction=True, databases=["default", "nonces"])]


def admit_site(here: LocalSite, name: str) -> FakeSite:
    site = FakeSite(name=name)
    accept_invitation(here, create_invitation(here), site)
    return site


def receive_end(here: LocalSite, site: FakeSite) -> dict[str, object]:
    # The site has deleted its tokens by then.
    message = Sender(site.key).message(
        here.handle, endings.ENDED, {}, sender=Handle.from_key(site.key.public)
    )
    return parse_reply(invocation.receive(message.to_json()))


def test_other_site_is_told_unless_there_is_a_new_agreement(here: LocalSite) -> None:
    site = admit_site(here, "lab")
    with patch("node.wake.enqueue_now") as enqueue:
        invoke(here.root, "/dms/node/peers/end", DID=site.did)
    [arguments] = [
        call.args[1:] for call in enqueue.call_args_list if call.args[0] == announce_agreement_end.name
    ]
    with make_reachable(site):
        site.answer = lambda envelope: {}
        announce_agreement_end(*arguments)
        accept_invitation(here, create_invitation(here), site)
        announce_agreement_end(*arguments)
    assert [envelope.behavior for envelope in site.seen].count(endings.ENDED) == 1


def test_operators_are_notified_once_and_only_about_the_sender(here: LocalSite) -> None:
    site = admit_site(here, "lab")
    admit_site(here, "other")
    assert "type" in receive_end(here, FakeSite(name="stranger"))
    assert [receive_end(here, site), receive_end(here, site)] == [{}, {}]

    assert Peer.objects.exclude(agreement_ended_at=None).get().did == site.did
    assert NodeEvent.objects.get(code="agreement_ended_there").text == "lab has ended the agreement"
    notice = Notice.objects.get(kind="agreement_ended", to=here.root)
    assert notice.title == "lab has ended its agreement with this site"
