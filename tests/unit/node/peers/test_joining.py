"""Inviting, joining, ending: what each side holds afterwards, and every reason why not."""

import time
from collections.abc import Callable
from datetime import timedelta
from typing import Any

import pytest
from django.utils import timezone

from capabilities import services
from capabilities.models import Anchor, AuditEntry, Identity
from capabilities.models import Token as TokenRow
from capabilities.rules.refusal import Refusal
from capabilities.token.rules.tokens import Token, TokenList
from deployments.models import AcceptedSite
from dmsweb.accounts.models import User
from dmsweb.accounts.roles import assign_role, save_role
from node.actors import invocation
from node.actors.registry import Call
from node.actors.rules.envelope import Envelope
from node.actors.rules.handle import Handle
from node.models import Invitation, Outgoing, Peer
from node.peers.rules import invitations
from node.peers.rules.addresses import AddressRecord
from node.peers.rules.delivery import RefusedThere, Unreachable
from node.peers.rules.invitations import InvitationLink
from node.peers.services import invitations as joining
from node.peers.services import peers
from tests.support.node.fake_site import ADDRESS, FakeSite
from tests.support.node.invitations import (
    END,
    INVITE,
    JOIN,
    accept_invitation,
    create_invitation,
    get_problem_code,
    invoke,
    make_link,
)
from tests.support.node.messaging import Sender, parse_reply

pytestmark = [pytest.mark.ci, pytest.mark.django_db(transaction=True, databases=["default", "nonces"])]


def hello(here, guest: FakeSite) -> dict[str, Any]:
    message = Sender(guest.key).message(
        here.handle, "/public/hello", None, sender=Handle.from_key(guest.key.public)
    )
    return parse_reply(invocation.receive(message.to_json()))


def anchors(kind: str) -> list[tuple[str, str]]:
    rows = Anchor.objects.filter(kind=kind, token__isnull=False)
    return [(token.issuer, token.subject) for token in (Token.parse(row.token) for row in rows)]


def test_guest_joins_once_and_gets_the_offered_capabilities(here):
    guest, link = FakeSite(), create_invitation(here, Can=["/test"], Note="lab")
    assert get_problem_code(hello(here, guest)) == "not_authorized"
    first = accept_invitation(here, link, guest)
    own = here.node.identity.did
    assert anchors("require") == [(own, guest.did)]
    assert anchors("provide") == [(guest.did, own)]
    assert not Anchor.objects.filter(kind="root", key=guest.did).exists()
    assert hello(here, guest)["DID"]["uri"] == own
    peer = Peer.objects.get()
    assert (peer.did, peer.via, peer.addresses) == (guest.did, "invited", [ADDRESS])
    # Asked again, after an answer that was lost: the same token, nothing twice.
    assert accept_invitation(here, link, guest)["Token"] == first["Token"]
    assert Peer.objects.count() == TokenRow.objects.filter(subject=guest.did).count() == 1
    assert get_problem_code(accept_invitation(here, link, FakeSite())) == "invitation_used"
    assert Invitation.objects.get().state == "used"


def test_inviter_accepts_the_guest_and_the_link_does_not_undo_a_withdrawal(here):
    guest, link = FakeSite(), create_invitation(here)
    accept_invitation(here, link, guest)
    accepted = AcceptedSite.objects.get()
    assert (accepted.identity, accepted.site) == (here.root, guest.did)
    accepted.delete()
    accept_invitation(here, link, guest)
    assert not AcceptedSite.objects.exists()


def test_stored_invitation_and_audit_entry_hold_no_secret(here):
    link = create_invitation(here)
    secret = link.key.marshal()
    row = Invitation.objects.get()
    assert secret.hex() not in str(row.__dict__)
    for entry in AuditEntry.objects.all():
        assert link.text() not in str(entry.__dict__)


def test_expired_and_withdrawn_links_are_refused_with_the_reason(here):
    link = create_invitation(here)
    Invitation.objects.update(expires_at=timezone.now())
    assert get_problem_code(accept_invitation(here, link, FakeSite())) == "invitation_expired"
    ended = create_invitation(here)
    row = Invitation.objects.get(did=ended.holder)
    invoke(here.root, INVITE + "/end", ID=row.pk)
    assert get_problem_code(accept_invitation(here, ended, FakeSite())) == "invitation_ended"
    assert not Peer.objects.exists()


def between(monkeypatch, module, name: str, happens: Callable[[], object]) -> None:
    """Let something happen at the moment at which a function of a module is called."""
    does = getattr(module, name)

    def first(*arguments, **options):
        happens()
        return does(*arguments, **options)

    monkeypatch.setattr(module, name, first)


def test_only_one_of_concurrent_accept_and_withdraw_succeeds(here, monkeypatch):
    link, late = create_invitation(here), create_invitation(here)
    row = Invitation.objects.get(did=link.holder)
    end = INVITE + "/end"
    with monkeypatch.context() as patched:
        between(patched, joining, "_validate_received_token", lambda: invoke(here.root, end, ID=row.pk))
        assert get_problem_code(accept_invitation(here, link, FakeSite())) == "invitation_ended"
    assert not Peer.objects.exists()
    row = Invitation.objects.get(did=late.holder)
    Invitation.objects.filter(pk=row.pk).update(used_at=timezone.now(), used_by=FakeSite().did)
    with pytest.raises(Refusal) as refused:
        joining.withdraw_site_invitation(Call(here.root, here.node, timezone.now()), row)
    assert refused.value.code == "invitation_used"
    assert Invitation.objects.get(pk=row.pk).ended_at is None


def test_invitation_is_valid_only_while_its_creator_may_grant_the_offer(here):
    save_role("host", ["/dms/node/peers", "/test"])
    assign_role(here.person.user, "host")
    link = InvitationLink.parse(invoke(here.person, INVITE, Can=["/test"])["Link"])
    save_role("host", ["/dms/node/peers"])
    assert get_problem_code(accept_invitation(here, link, FakeSite())) == "invitation_ended"
    save_role("host", ["/dms/node/peers", "/test"])
    User.objects.filter(pk=here.person.user_id).update(is_active=False)
    assert get_problem_code(accept_invitation(here, link, FakeSite())) == "invitation_ended"
    User.objects.filter(pk=here.person.user_id).update(is_active=True)
    assert accept_invitation(here, link, FakeSite())["Token"]


def test_invitation_key_authorizes_no_other_behavior(here):
    link = create_invitation(here, Can=["/test"])
    message = Sender(link.key).message(here.handle, "/test/echo", {"Text": "x"})
    assert get_problem_code(parse_reply(invocation.receive(message.to_json()))) == "not_authorized"


def test_guest_with_an_insufficient_token_or_wrong_identity_is_refused(here):
    link, guest = create_invitation(here, Want=["/dms/node/hardware"]), FakeSite()
    own = here.node.identity.did
    short = guest.token(own, *invitations.BASE_CAPABILITIES)
    assert "/dms/node/hardware" in accept_invitation(here, link, guest, token=short)["detail"]
    other = FakeSite().token(own, *link.asks)
    assert get_problem_code(accept_invitation(here, link, guest, token=other)) == "bad_token"
    elsewhere = guest.token(FakeSite().did, *link.asks)
    assert get_problem_code(accept_invitation(here, link, guest, token=elsewhere)) == "bad_token"
    assert get_problem_code(accept_invitation(here, link, guest, Proof="00")) == "bad_proof"
    assert get_problem_code(accept_invitation(here, link, guest, record=FakeSite().record())) == "bad_proof"
    own_record = peers.issue_own_address_record()
    assert isinstance(own_record, AddressRecord)
    assert get_problem_code(accept_invitation(here, link, guest, record=own_record)) == "own_invitation"
    assert Invitation.objects.get().state == "open"
    assert accept_invitation(here, link, guest)["Token"]


def test_inviter_cannot_offer_capabilities_they_lack(here):
    services.grant_capabilities(here.node.identity, here.person.did, [INVITE], timedelta(days=1))
    with pytest.raises(Refusal) as refused:
        invoke(here.person, INVITE, Can=["/dms/node/onboarding"])
    assert refused.value.members["capability"] == "/dms/node/onboarding"
    assert invoke(here.person, INVITE)["Link"]
    for path in ("/", "/dms", "/dms/cap"):
        with pytest.raises(Refusal) as refused:
            invoke(here.root, INVITE, Can=[path])
        assert refused.value.code == "too_much"


def welcoming(host: FakeSite, here, **changes):
    """Answer like a site that has made the link."""

    def answer(envelope: Envelope):
        if envelope.behavior != joining.ACCEPT:
            return {"DID": {"uri": host.did}}
        token = host.token(here.node.identity.did, *invitations.BASE_CAPABILITIES)
        return {"Record": host.record().document(), "Token": TokenList((token,)).document()} | changes

    return answer


def test_joining_stores_all_anchors_on_the_joining_site(here, there):
    there.answer = welcoming(there, here)
    own = here.node.identity.did
    shown = invoke(here.root, JOIN + "/preview", Link=make_link(there).text())
    assert [given["path"] for given in shown["We"]] == list(invitations.BASE_CAPABILITIES)
    assert all(given["words"] for given in shown["They"])
    assert not Peer.objects.exists() and not there.seen
    link = make_link(there)
    for _ in range(2):
        assert invoke(here.root, JOIN, Link=link.text())["DID"] == there.did
    assert anchors("require") == [(own, there.did)]
    assert set(anchors("provide")) == {(there.did, own)}
    assert Peer.objects.get().via == "joined"
    assert list(AcceptedSite.objects.values_list("identity", "site")) == [(here.root.pk, there.did)]
    assert TokenRow.objects.filter(subject=there.did).count() == 1
    # It counts there as well as here: what is sent now rests on what was given.
    message = there.seen[-1]
    chains = TokenList.parse(message.capabilities).tokens
    assert any(there.did in token.issuers for token in chains)


@pytest.mark.parametrize("member", ["did", "name", "at", "key", "exp", "until", "can", "want", "sig", "v"])
def test_altered_link_is_refused_before_contacting_the_inviter(here, there, member):
    import base64
    import json

    text = make_link(there).text()
    address, _, packed = text.partition("#")
    document = json.loads(base64.urlsafe_b64decode(packed + "=" * (-len(packed) % 4)))
    other = make_link(FakeSite())
    foreign = json.loads(base64.urlsafe_b64decode((other.text().partition("#")[2]) + "=="))
    changes = {
        "name": "x",
        "at": ["http://127.0.0.1:9"],
        "exp": document["exp"] + 1,
        "until": document["until"] + 1,
        "can": ["/dms/node"],
        "want": ["/dms/node"],
        "v": 2,
    }
    document[member] = changes.get(member, foreign[member])
    packed = base64.urlsafe_b64encode(json.dumps(document).encode()).decode()
    with pytest.raises(Refusal) as refused:
        invoke(here.root, JOIN, Link=f"{address}#{packed}")
    assert refused.value.code == "bad_invitation"
    assert not there.seen


def test_expired_own_and_overreaching_links_are_refused(here, there):
    with pytest.raises(Refusal) as refused:
        invoke(here.root, JOIN, Link=make_link(there, expires_ns=time.time_ns() - 1).text())
    assert refused.value.code == "invitation_expired"
    with pytest.raises(Refusal) as refused:
        invoke(here.root, JOIN, Link=create_invitation(here).text())
    assert refused.value.code == "own_invitation"
    with pytest.raises(Refusal) as refused:
        invoke(here.root, JOIN, Link=make_link(there, asks=("/dms",)).text())
    assert refused.value.code == "too_much"
    for nonsense in (
        "x",
        "http://127.0.0.1:8765/join/#",
        "http://127.0.0.1:8765/join/#!!",
        "#" + "A" * 20_000,
    ):
        with pytest.raises(Refusal):
            invoke(here.root, JOIN, Link=nonsense)


def test_refused_join_revokes_the_token_it_issued(here, there):
    def no(envelope):
        raise Refusal("invitation_used", "the invitation has been used by another site", status=409)

    there.answer = no
    with pytest.raises(RefusedThere) as refused:
        invoke(here.root, JOIN, Link=make_link(there).text())
    assert refused.value.code == "invitation_used"
    row = TokenRow.objects.get(subject=there.did)
    assert row.revoked_at is not None
    assert not anchors("require") and not Peer.objects.exists()
    there.failures = [Unreachable("tls", "another certificate", again=True, lasting=True)]
    with pytest.raises(Refusal, match="another certificate") as refused:
        invoke(here.root, JOIN, Link=make_link(there).text())
    assert (refused.value.code, refused.value.members["step"]) == ("unreachable", "tls")
    assert TokenRow.objects.filter(subject=there.did).count() == 1


def test_join_fails_if_the_inviter_grants_less_than_the_link_offers(here, there):
    short = there.token(here.node.identity.did, "/public")
    there.answer = welcoming(there, here, Token=TokenList((short,)).document())
    with pytest.raises(Refusal) as refused:
        invoke(here.root, JOIN, Link=make_link(there).text())
    assert refused.value.code == "bad_token"
    assert not Peer.objects.exists()


def test_removing_a_peer_takes_effect_immediately(here):
    guest, link = FakeSite(), create_invitation(here)
    accept_invitation(here, link, guest)
    assert hello(here, guest)["DID"]
    assert invoke(here.root, END, DID=guest.did) == {"DID": guest.did, "Revoked": 1}
    assert get_problem_code(hello(here, guest)) == "peer_ended"
    assert not anchors("require") and not anchors("provide")
    assert not Peer.objects.exists() and not Outgoing.objects.exists()
    with pytest.raises(Refusal) as refused:
        invoke(here.root, END, DID=guest.did)
    assert refused.value.status == 404


def test_removed_peer_cannot_rejoin_with_its_old_link(here):
    guest, link = FakeSite(), create_invitation(here)
    accept_invitation(here, link, guest)
    invoke(here.root, END, DID=guest.did)
    assert get_problem_code(accept_invitation(here, link, guest)) == "invitation_ended"
    assert not Peer.objects.exists() and not anchors("require")
    accept_invitation(here, create_invitation(here), guest)
    assert hello(here, guest)["DID"]


def test_removing_a_peer_also_revokes_tokens_delegated_by_local_users(here):
    guest = FakeSite()
    accept_invitation(here, create_invitation(here), guest)
    services.grant_capabilities(here.node.identity, here.person.did, ["/test"], timedelta(days=2))
    services.delegate_capabilities(here.person, guest.did, ["/test"], timedelta(days=1))
    assert invoke(here.root, END, DID=guest.did)["Revoked"] == 2
    message = Sender(guest.key).message(
        here.handle, "/test/echo", {"Text": "x"}, sender=Handle.from_key(guest.key.public)
    )
    assert get_problem_code(parse_reply(invocation.receive(message.to_json()))) == "peer_ended"


def test_revoking_the_membership_token_denies_the_peer(here):
    """Its own signature counts by the require anchor, which is that very token."""
    guest = FakeSite()
    accept_invitation(here, create_invitation(here), guest)
    assert hello(here, guest)["DID"]
    services.revoke_issued_token(TokenRow.objects.get(subject=guest.did))
    assert get_problem_code(hello(here, guest)) == "not_authorized"


def test_renewed_membership_token_is_sent_to_the_peer(here):
    guest = FakeSite()
    accept_invitation(here, create_invitation(here), guest)
    row = TokenRow.objects.get(subject=guest.did)
    invoke(here.root, "/dms/cap/renew", ID=row.pk)
    (anchor,) = Anchor.objects.filter(kind="require")
    fresh = Token.parse(anchor.token)
    assert fresh.expires_ns > Token.parse(row.document).expires_ns
    # The other site hears of it with its next hello.
    message = Sender(guest.key).message(
        here.handle, "/public/hello", {"Time": time.time_ns()}, sender=Handle.from_key(guest.key.public)
    )
    said = parse_reply(invocation.receive(message.to_json()))
    assert TokenList.from_document(said["Given"]).tokens == (fresh,)


def test_identity_of_an_invitation_key_is_named_after_its_purpose(here):
    for note, name in (("physics", "invitation for physics"), ("", "an invitation")):
        link = create_invitation(here, Note=note)
        assert Identity.objects.get(did=link.holder).name == name
