"""Gossip in a shared pool: who learns of whom, who may work here, and what follows when a membership ends."""

import time
from dataclasses import dataclass, field, replace
from unittest.mock import patch

import pytest
from django.core.cache import cache

from capabilities.anchor.contexts import add_anchors, context_load, context_save
from capabilities.models import Anchor
from capabilities.models import Token as TokenRow
from capabilities.rules.refusal import Refusal
from capabilities.rules.statements import PlainText
from capabilities.rules.times import ns_to_datetime
from capabilities.selectors import get_site_context
from capabilities.token.revocations import accept_revocations
from capabilities.token.rules.tokens import Token, TokenList, issue_revocation
from capabilities.token.services import renew_grant
from deployments.bids.services.rounds import REQUEST
from deployments.lending.selectors import list_borrowing_guests
from node.actors.actor import get_local_actor
from node.gossip.messages import GOSSIP, GossipResponse
from node.gossip.rules import SignedRecord, SiteRecord
from node.gossip.services import run_gossip_round
from node.models import Outgoing, Peer, PeerEvent
from node.peers.rules.invitations import TOPICS
from node.peers.rules.membership import MEMBER_CAPABILITIES, Membership
from node.peers.selectors.agreements import (
    has_portable_delegation,
    list_fellow_members,
    list_sites_allowing,
    load_own_memberships,
    load_peer_agreements,
)
from node.peers.services import invitations as joining
from node.peers.services.peers import record_peer_failure
from node.peers.services.pools import accept_own_membership, remove_former_members, store_own_membership
from tests.support.node.fake_site import FakeSite, make_reachable
from tests.support.node.invitations import (
    DAY,
    END,
    INVITE,
    JOIN,
    accept_invitation,
    create_invitation,
    get_problem_code,
    invoke,
    make_link,
)
from tests.support.node.pools import admit_member, found_pool, send_gossip, send_with_token, sign_site_record

pytestmark = [pytest.mark.ci, pytest.mark.django_db(transaction=True, databases=["default", "nonces"])]
MOVED = "https://moved.example.org"


@pytest.fixture(autouse=True)
def _forget_own_record():
    cache.clear()


def may_ask_for_bids(here, site: FakeSite, token: Token) -> bool:
    return get_problem_code(send_with_token(here, site, token, REQUEST, {})) not in (
        "not_authorized",
        "peer_ended",
    )


def list_record_names(response) -> list[str]:
    records = GossipResponse.model_validate(response).records
    return sorted(SiteRecord.parse(record, now_ns=time.time_ns()).address.name for record in records)


def list_shown_dids(site: FakeSite) -> set[str]:
    """Return the DIDs in the tokens of a message from this site."""
    message = get_local_actor().compose(site.actor, "/public/hello", None)
    return {did for token in TokenList.parse(message.capabilities).tokens for did in token.issuers}


def invite_member(here, name: str) -> tuple[FakeSite, Token]:
    site = FakeSite(name=name)
    membership = Token.parse(
        accept_invitation(here, create_invitation(here, Shared=True), site)["Membership"]
    )
    send_gossip(here, site, membership)
    return site, membership


def invite_partner(here, name: str) -> tuple[FakeSite, Token]:
    site = FakeSite(name=name)
    link = create_invitation(here, Can=["/dms/deployment"], Want=["/dms/deployment"])
    (token,) = TokenList.from_document(accept_invitation(here, link, site)["Token"]).tokens
    return site, token


class TestOrdinaryPool:
    def test_site_that_only_a_partner_has_admitted_gets_no_bid(self, here):
        friend, token = invite_partner(here, "friend")
        stranger = FakeSite()
        assert may_ask_for_bids(here, friend, token)
        assert not may_ask_for_bids(
            here, stranger, friend.token(stranger.did, *MEMBER_CAPABILITIES, topics=TOPICS)
        )
        assert not may_ask_for_bids(here, stranger, admit_member(friend, found_pool(friend), stranger.did))

    def test_renewed_agreement_still_covers_only_two_sites(self, here):
        friend, _ = invite_partner(here, "friend")
        renew_grant(TokenRow.objects.get(subject=friend.did))
        stranger = FakeSite()
        assert not may_ask_for_bids(here, stranger, friend.token(stranger.did, *MEMBER_CAPABILITIES))

    def test_partner_learns_nothing_of_other_partners_or_of_a_shared_pool(self, here):
        invite_partner(here, "first")
        invite_member(here, "member")
        third, token = invite_partner(here, "third")

        response = send_gossip(here, third, token, sign_site_record(third))

        assert list_record_names(response) == ["here"]
        assert '"membership":null' in response["Records"][0]["text"]
        assert list_shown_dids(third) == {third.did, here.node.identity.did}

    def test_revocations_of_one_partner_do_not_reach_another(self, here):
        first, _ = invite_partner(here, "first")
        third, token = invite_partner(here, "third")
        accept_revocations([issue_revocation(first.key, first.token(FakeSite().did, "/dms"))], by=first.did)
        assert not Outgoing.objects.exists()
        assert first.did not in str(
            send_with_token(here, third, token, "/public/hello", {"Time": time.time_ns()})
        )

    def test_saved_context_does_not_bring_an_agreement_back_for_every_delegate(self, here):
        friend, _ = invite_partner(here, "friend")
        saved = context_save("dms").read_bytes()
        Anchor.objects.filter(scope="pair").delete()
        context_load("dms", saved)
        stranger = FakeSite()
        assert not may_ask_for_bids(here, stranger, friend.token(stranger.did, *MEMBER_CAPABILITIES))

    def test_partners_exchange_their_own_records(self, here):
        friend, _ = invite_partner(here, "friend")
        other, _ = invite_partner(here, "other")
        Peer.objects.filter(did=other.did).update(addresses=[])
        records = [sign_site_record(site, addresses=[MOVED]) for site in (friend, other, FakeSite())]
        friend.answer = lambda envelope: GossipResponse(records=records).wire()

        with make_reachable(friend):
            run_gossip_round()

        assert dict(Peer.objects.values_list("name", "addresses")) == {"friend": [MOVED], "other": []}


class TestFounder:
    def test_members_learn_of_each_other_and_get_each_record_once(self, here):
        first, _ = invite_member(here, "first")
        second, membership = invite_member(here, "second")
        assert list_record_names(send_gossip(here, second, membership)) == ["first", "here"]
        assert list_record_names(send_gossip(here, second, membership, **{first.did: time.time_ns()})) == [
            "here"
        ]
        assert invoke(here.root, INVITE, Shared=True)["Members"] == ["first", "second"]

    def test_site_that_a_member_invites_may_work_here_until_that_member_is_removed(self, here):
        member, membership = invite_member(here, "member")
        newcomer = FakeSite(name="newcomer")
        token = admit_member(member, membership, newcomer.did)
        send_gossip(here, newcomer, token)
        assert may_ask_for_bids(here, newcomer, token)
        assert set(list_borrowing_guests()) == {member.did, newcomer.did}
        (row,) = [
            row for row in invoke(here.root, "/dms/node/peers/list")["Peers"] if row["did"] == newcomer.did
        ]
        assert (row["known_by"], row["indirect_access"]) == ("pool", "in the shared pool of this site")

        invoke(here.root, END, DID=member.did)

        assert not may_ask_for_bids(here, newcomer, token)
        assert not Peer.objects.exists()
        assert get_site_context().parted == {member.did, newcomer.did}

    def test_founder_that_joins_a_link_of_its_own_pool_stays_the_founder(self, here):
        member, membership = invite_member(here, "member")
        accept_own_membership(Membership(admit_member(member, membership, here.node.identity.did)))
        assert [own.inviter_did for own in load_own_memberships().values()] == [""]

    def test_older_record_does_not_replace_a_newer_one(self, here):
        member, membership = invite_member(here, "member")
        older = sign_site_record(member, membership)
        send_gossip(here, member, membership, sign_site_record(member, membership, addresses=[MOVED]))
        send_gossip(here, member, membership, older)
        assert Peer.objects.get().addresses == [MOVED]

    def test_member_cannot_send_the_record_of_another_as_its_own(self, here):
        first, first_membership = invite_member(here, "first")
        second, membership = invite_member(here, "second")
        response = send_gossip(here, second, membership, sign_site_record(first, first_membership))
        assert get_problem_code(response) == "bad_site_record"

    def test_membership_follows_a_renewed_agreement(self, here):
        member, membership = invite_member(here, "member")
        assert Token.parse(send_gossip(here, member, membership)["Membership"]) == membership
        agreement = renew_grant(TokenRow.objects.get(subject=member.did, context=""))
        renewed = Token.parse(send_gossip(here, member, membership)["Membership"])
        assert renewed.expires_ns == agreement.expires_ns > membership.expires_ns

    def test_member_that_ends_the_agreement_loses_its_membership(self, here):
        member, membership = invite_member(here, "member")
        member.answer = refuse_as_ended
        with make_reachable(member):
            run_gossip_round()
        assert get_site_context().is_withdrawn(membership)


def refuse_as_ended(envelope):
    raise Refusal("peer_ended", "this site has ended its agreement", status=403)


@dataclass
class JoinedPool:
    """The pool of a fake founder, which this site has joined. The founder passes `records` on."""

    founder: FakeSite
    root: Token
    own: Token
    records: list[SignedRecord] = field(default_factory=list)

    def add_member(self, name: str) -> tuple[FakeSite, Token]:
        site = FakeSite(name=name)
        token = admit_member(self.founder, self.root, site.did)
        self.records.append(sign_site_record(site, token))
        return site, token

    def gossip(self) -> None:
        with make_reachable(self.founder):
            run_gossip_round()


def join_pool(here, name: str = "lab") -> JoinedPool:
    founder, own_did = FakeSite(name=name), here.node.identity.did
    root = found_pool(founder)
    pool = JoinedPool(founder, root, admit_member(founder, root, own_did, expires_ns=time.time_ns() + DAY))

    def answer(envelope):
        if envelope.behavior == GOSSIP:
            records = [sign_site_record(founder, root), *pool.records]
            return GossipResponse(records=records, membership=pool.own.document()).wire()
        if envelope.behavior != joining.ACCEPT:
            return {"DID": {"uri": founder.did}}
        return {
            "Record": founder.record().document(),
            "Token": TokenList((founder.token(own_did, *MEMBER_CAPABILITIES),)).document(),
            "Membership": pool.own.document(),
        }

    founder.answer = answer
    link = make_link(founder, offers=MEMBER_CAPABILITIES, asks=MEMBER_CAPABILITIES, is_shared=True)
    with make_reachable(founder):
        assert invoke(here.root, JOIN, Link=link.text())["Shared"]
    return pool


class TestMember:
    def test_gossip_introduces_another_member_until_its_token_is_revoked(self, here):
        pool = join_pool(here)
        other, token = pool.add_member("other")
        pool.gossip()
        assert may_ask_for_bids(here, other, token)
        assert list_sites_allowing(REQUEST, time.time_ns()) == {pool.founder.did, other.did}
        assert not has_portable_delegation(REQUEST, time.time_ns())
        assert pool.root.issuer in list_shown_dids(other)

        accept_revocations([issue_revocation(pool.founder.key, token)])
        pool.gossip()

        assert not may_ask_for_bids(here, other, token)
        assert [peer.name for peer in Peer.objects.all()] == ["lab"]
        assert get_site_context().parted == {other.did}

        pool.records.append(sign_site_record(other, admit_member(pool.founder, pool.root, other.did)))
        pool.gossip()
        assert not get_site_context().parted

    def test_rights_of_a_fellow_member_end_with_the_own_membership(self, here):
        pool = join_pool(here)
        other, token = pool.add_member("other")
        pool.gossip()
        assert token.expires_ns > pool.own.expires_ns
        assert load_peer_agreements()[other.did]["until"] == ns_to_datetime(pool.own.expires_ns)

    def test_new_address_of_a_member_arrives_through_another(self, here):
        pool = join_pool(here)
        other, token = pool.add_member("other")
        pool.gossip()
        pool.records.append(sign_site_record(other, token, addresses=[MOVED], name="renamed"))
        pool.gossip()
        assert Peer.objects.values_list("name", "addresses").get(did=other.did) == ("renamed", [MOVED])

    def test_ordinary_partner_of_the_founder_is_no_member(self, here):
        pool, stranger = join_pool(here), FakeSite()
        token = pool.founder.token(stranger.did, *MEMBER_CAPABILITIES, topics=TOPICS)
        pool.records += [sign_site_record(stranger), sign_site_record(stranger, token)]
        pool.gossip()
        assert not may_ask_for_bids(here, stranger, token)
        assert not Peer.objects.filter(did=stranger.did).exists()

    @pytest.mark.parametrize("who_ends", ["this site", "the inviter"])
    def test_end_of_the_agreement_with_the_inviter_leaves_the_pool(self, here, who_ends):
        pool = join_pool(here)
        other, token = pool.add_member("other")
        pool.gossip()

        if who_ends == "this site":
            invoke(here.root, END, DID=pool.founder.did)
        else:
            pool.founder.answer = refuse_as_ended
            pool.gossip()

        assert not may_ask_for_bids(here, other, token)
        assert not Peer.objects.filter(did=other.did).exists()
        assert not Anchor.objects.filter(scope="pool").exists()

    def test_failure_of_a_member_that_was_removed_during_the_round_is_dropped(self, here):
        pool = join_pool(here)
        other, _ = pool.add_member("other")
        pool.gossip()
        removed = Peer.objects.get(did=other.did)
        invoke(here.root, END, DID=pool.founder.did)

        record_peer_failure(removed, PlainText("no answer"))

        assert not PeerEvent.objects.filter(peer=removed.pk).exists()

    def test_member_that_is_ended_here_stays_out_and_its_inviter_is_named(self, here):
        pool = join_pool(here)
        other, token = pool.add_member("other")
        pool.gossip()
        assert invoke(here.root, END, DID=other.did)["InvitedBy"] == "lab"
        pool.gossip()
        assert not may_ask_for_bids(here, other, token)
        assert [peer.name for peer in Peer.objects.all()] == ["lab"]

    def test_block_outlasts_the_removal_and_return_of_a_member(self, here):
        pool = join_pool(here)
        other, token = pool.add_member("other")
        pool.gossip()
        invoke(here.root, "/dms/node/peers/block", DID=other.did)
        accept_revocations([issue_revocation(pool.founder.key, token)])
        pool.gossip()
        pool.records.append(sign_site_record(other, admit_member(pool.founder, pool.root, other.did)))
        pool.gossip()
        assert Peer.objects.get(did=other.did).state == "blocked"
        assert not get_site_context().parted

    def test_expired_membership_stops_no_work(self, here):
        pool = join_pool(here)
        pool.add_member("other")
        pool.gossip()
        with patch("time.time_ns", return_value=pool.own.expires_ns + 1):
            add_anchors("dms", roots=[FakeSite().did])
            remove_former_members()
            assert not list_fellow_members()
        assert not get_site_context().parted

    def test_site_through_which_the_membership_came_cannot_be_ended(self, here):
        pool, ancestor, inviter = join_pool(here), FakeSite(name="ancestor"), FakeSite()
        token = admit_member(pool.founder, pool.root, ancestor.did)
        pool.records.append(sign_site_record(ancestor, token))
        pool.gossip()
        own = admit_member(inviter, admit_member(ancestor, token, inviter.did), here.node.identity.did)
        store_own_membership(Membership(own))
        with pytest.raises(Refusal, match="through ancestor, and would have to leave"):
            invoke(here.root, END, DID=ancestor.did)

    def test_membership_is_shown_only_to_the_members_of_its_pool(self, here):
        lab, family = join_pool(here), join_pool(here, "family")
        cousin, _ = family.add_member("cousin")
        family.gossip()
        assert family.founder.did in list_shown_dids(cousin)
        assert lab.founder.did not in list_shown_dids(cousin)
        assert list_shown_dids(FakeSite()) == {here.node.identity.did}

    def test_inviter_cannot_extend_the_trust_beyond_the_agreement(self, here):
        pool = join_pool(here)
        pool.own = admit_member(pool.founder, pool.root, here.node.identity.did)
        pool.gossip()
        assert load_own_memberships()[pool.root.issuer].token == pool.own
        expiry_by_subject = {
            anchor.subject: anchor.expires_ns for anchor in get_site_context().anchors.require
        }
        assert (
            expiry_by_subject[pool.root.issuer] == expiry_by_subject[pool.founder.did] < pool.own.expires_ns
        )

    def test_own_invitation_extends_the_joined_pool_unless_there_are_two(self, here):
        pool = join_pool(here)
        _, membership = invite_member(here, "newcomer")
        assert membership.chain == pool.own
        join_pool(here, "family")
        with pytest.raises(Refusal, match="the shared pool of lab and the shared pool of family"):
            invoke(here.root, INVITE, Shared=True)

    def test_link_cannot_be_changed_into_a_shared_one(self, here):
        link = replace(make_link(FakeSite()), is_shared=True)
        with pytest.raises(Refusal, match="it was altered"):
            invoke(here.root, JOIN, Link=link.text())
