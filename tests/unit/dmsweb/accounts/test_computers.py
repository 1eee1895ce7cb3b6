"""Computers join accounts with links, and are listed and revoked."""

import threading
from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta

import pytest
from django.db import connection, connections
from django.test import Client
from django.test.utils import CaptureQueriesContext
from django.utils import timezone

from capabilities.config.numbers import NUMBERS
from capabilities.models import Token
from capabilities.rules.refusal import Refusal
from capabilities.services import authorize
from dmsweb.accounts.invitation.services import accept_person_invitation
from dmsweb.accounts.models import ApiToken, User
from dmsweb.accounts.roles import get_role_name
from dmsweb.accounts.services import create_user, set_user_active
from dmsweb.accounts.token.services import create_api_token, revoke_api_token
from dmsweb.setup.steps import LOCAL_TOKEN_NAME
from node.guests.agreements import end_guest_agreement
from node.guests.names import derive_account_name, derive_computer_name
from node.models import Computer, GuestAgreement, Invitation, NodeEvent, Notice, Peer
from node.outside import OUTSIDE
from node.peers.rules.invitations import POOL, InvitationLink
from node.peers.services.endpoint import list_computer_keys, list_peer_endpoints
from tests.support.computers import Laptop, create_pool_link, invoke_with_token
from tests.support.endpoint_status import ReportedEndpoint
from tests.support.node.fake_site import FakeSite
from tests.support.node.invitations import accept_invitation, create_invitation, get_problem_code, invoke
from tests.support.node.messaging import create_local_site

pytestmark = [pytest.mark.ci, pytest.mark.django_db(transaction=True, databases=["default", "nonces"])]
INVITE, LIST, REVOKE = (f"/dms/computer/{verb}" for verb in ("invite", "list", "revoke"))
RUN = "/dms/node/deployment/new"
PASSWORD = "correct horse battery"


@pytest.fixture
def site(monkeypatch):
    monkeypatch.setenv("DMS_ADVERTISE", "https://lab.example.org")
    with create_local_site() as made:
        yield made


@pytest.fixture
def guest(site):
    laptop = Laptop()
    laptop.join(site, create_pool_link(site, MemberDays=30))
    return laptop


def parse_link(response, field="Link"):
    return InvitationLink.parse(response[field])


def end_agreement(laptop, *, by):
    """End it by hand, or with None by its expiry."""
    if by is None:
        GuestAgreement.objects.update(expires_at=timezone.now())
    end_guest_agreement(GuestAgreement.objects.get(), timezone.now(), by=by)
    assert not authorize(laptop.row.identity, RUN).allowed


def test_pool_link_makes_a_guest_account_and_notifies_the_lender(site, monkeypatch):
    link, laptop = create_pool_link(site), Laptop()
    monkeypatch.setattr(OUTSIDE, "endpoint", endpoint := ReportedEndpoint())

    joined = laptop.join(site, link)

    assert (joined["Account"], joined["Guest"]) == ("lena", True)
    assert joined["Until"] == Invitation.objects.get().member_until.isoformat()
    assert authorize(laptop.row.identity, RUN).allowed
    assert ApiToken.objects.get().expiry is None
    assert laptop.token.encode() not in bytes(laptop.row.sealed_token)
    assert (list_computer_keys(), endpoint.reloads) == ({laptop.endpoint_key}, 1)
    told = "lena has joined with the computer air"
    assert Notice.objects.get(kind="joined", to=site.root).title == told
    assert NodeEvent.objects.get(code="computer_joined").text == told


def test_link_works_once_but_its_computer_may_repeat_the_request(site):
    link, laptop = create_pool_link(site), Laptop()
    assert laptop.join(site, link) == laptop.join(site, link)
    assert get_problem_code(Laptop().join(site, link)) == "invitation_used"
    assert get_problem_code(accept_invitation(site, link, FakeSite())) == "invitation_used"
    assert Computer.objects.count() == NodeEvent.objects.filter(code="computer_joined").count() == 1

    invoke(site.root, REVOKE, ID=laptop.row.pk)
    assert get_problem_code(laptop.join(site, link)) == "invitation_used"


def test_link_that_a_site_has_used_admits_no_computer(site):
    link = create_pool_link(site)
    accept_invitation(site, link, FakeSite())
    assert (
        Notice.objects.get(kind="joined", to=site.root).title == f"The site {Peer.objects.get()} has joined"
    )
    assert get_problem_code(Laptop().join(site, link)) == "invitation_used"


@pytest.mark.parametrize(
    ("payload", "changes", "code", "reason"),
    [
        ({"Shared": True}, {}, "link_needs_site", "--shared"),
        ({}, {}, "link_needs_site", "lends no machines"),
        ({"Can": [POOL]}, {"admits_guest": False}, "link_needs_site", "before the site's upgrade"),
        ({"Can": [POOL]}, {"expires_at": timezone.now()}, "invitation_expired", "invitation expired"),
        ({"Can": [POOL]}, {"member_until": timezone.now()}, "invitation_expired", "agreement"),
        ({"Can": [POOL]}, {"ended_at": timezone.now()}, "invitation_ended", "withdrawn"),
    ],
    ids=["shared", "no-pool", "old", "expired", "agreement-expired", "withdrawn"],
)
def test_unsuitable_link_makes_no_account_and_says_why(site, payload, changes, code, reason):
    link = create_invitation(site, **payload)
    if changes:
        Invitation.objects.update(**changes)
    refused = Laptop().join(site, link)
    assert (get_problem_code(refused), reason in refused["detail"]) == (code, True)
    assert (User.objects.count(), Invitation.objects.get().used_at) == (2, None)


def test_key_must_be_proved_and_belong_to_no_site(site):
    link, laptop = create_pool_link(site), Laptop()
    assert get_problem_code(Laptop().join(site, link, Key=laptop.endpoint_key)) == "bad_proof"
    assert get_problem_code(laptop.join(site, link, Key="no key")) == "invalid_request"
    Peer.objects.create(did=FakeSite().did, endpoint_key=laptop.endpoint_key)
    assert get_problem_code(laptop.join(site, link)) == "key_in_use"
    assert not Computer.objects.exists()


def test_site_that_claims_the_key_of_a_computer_is_not_dialled_there(site, guest):
    ReportedEndpoint().connect_site("lab", is_direct=True, rtt_ms=1)
    Peer.objects.update(endpoint_key=guest.endpoint_key)
    assert list_peer_endpoints() == []


@pytest.mark.parametrize(
    ("texts", "name"),
    [
        (("", "Zoë O'Neil"), "zoe-o-neil"),
        (("Chem lab", "ada"), "chem-lab"),
        (("", "BOB"), "bob-3"),
        (("", "admin"), "admin-2"),
        (("../", "李"), "friend"),
        (("x" * 200,), "x" * 30),
    ],
)
def test_account_name_is_valid_and_free(texts, name):
    assert derive_account_name(texts, ["Bob", "bob-2"]) == name


def test_computer_name_has_no_control_characters():
    assert [derive_computer_name(text) for text in ("Air\x1b[2J\n.local", "")] == ["Air-2J", "computer"]


@pytest.mark.parametrize("has_expired", [False, True])
def test_new_pool_link_renews_the_agreement_and_keeps_the_token(site, guest, has_expired):
    token = guest.token
    end_agreement(guest, by=None if has_expired else site.root)

    joined = guest.join(site, create_pool_link(site, Note="another name"))

    assert (joined["Account"], joined["Token"]) == ("lena", token)
    assert GuestAgreement.objects.get().is_in_force(timezone.now() + timedelta(days=300))
    assert authorize(guest.row.identity, RUN).allowed


def test_new_link_with_an_earlier_end_replaces_a_revoked_token(site, guest):
    def list_work_tokens():
        valid = Token.objects.filter(owner=guest.row.identity, revoked_at=None)
        return [token for token in valid if RUN in token.capabilities]

    guest.join(site, create_pool_link(site, MemberDays=7))
    [token] = list_work_tokens()
    assert GuestAgreement.objects.get().is_in_force(timezone.now() + timedelta(days=29))
    invoke(site.root, "/dms/cap/revoke", ID=token.pk)
    assert not authorize(guest.row.identity, RUN).allowed

    guest.join(site, create_pool_link(site, MemberDays=7))

    assert authorize(guest.row.identity, RUN).allowed
    [token] = list_work_tokens()
    assert max(token.expires_at, GuestAgreement.objects.get().expires_at) < timezone.now() + timedelta(days=8)


@pytest.mark.postgresql
@pytest.mark.parametrize(
    ("has_one_key", "accounts"), [(False, ["lena", "lena-2", "lena-3"]), (True, ["lena"] * 3)]
)
def test_concurrent_joins_with_one_name_or_key_all_succeed(site, has_one_key, accounts):
    laptops = [Laptop()] * 3 if has_one_key else [Laptop() for _ in range(3)]
    links, start = [create_pool_link(site) for _ in laptops], threading.Barrier(3, timeout=30)

    def join(laptop, link):
        start.wait()
        try:
            return laptop.join(site, link).get("Account", "")
        finally:
            connections.close_all()

    with ThreadPoolExecutor(3) as pool:
        assert sorted(pool.map(join, laptops, links)) == accounts


def test_only_the_token_of_a_computer_costs_a_query_for_computers(site, guest):
    def count_queries(token):
        with CaptureQueriesContext(connection) as queries:
            assert (
                Client().get("/api/v1/me/", headers={"Authorization": f"Bearer {token}"}).status_code == 200
            )
        return sum('"last_seen_at"' in query["sql"] for query in queries)

    _, local_token = ApiToken.objects.create(user=site.root.user, expiry=None, name=LOCAL_TOKEN_NAME)
    assert (count_queries(local_token), count_queries(guest.token)) == (0, 1)
    Computer.objects.update(last_seen_at=None)
    count_queries(guest.token)
    assert guest.row.last_seen_at is not None


def test_link_from_before_the_end_renews_nothing(site, guest):
    link, own_link = create_pool_link(site), parse_link(guest.invoke(INVITE))
    end_agreement(guest, by=site.root)
    assert get_problem_code(guest.join(site, link)) == "invitation_ended"
    assert get_problem_code(Laptop().join(site, own_link)) == "invitation_ended"
    assert not authorize(guest.row.identity, RUN).allowed


def test_guest_adds_a_second_computer_that_outlasts_the_first(site, guest):
    second = Laptop()
    assert second.join(site, parse_link(guest.invoke(INVITE)), Name="other")["Account"] == "lena"
    open_link = parse_link(guest.invoke(INVITE))
    login_path = guest.invoke("/dms/me/login")["Path"]

    second.invoke(REVOKE, ID=guest.row.pk)

    assert [entry["Key"] for entry in second.invoke(LIST)["Computers"]] == [second.endpoint_key]
    assert get_problem_code(Laptop().join(site, open_link)) == "invitation_ended"
    assert Client().post(login_path).status_code == 403
    with pytest.raises(Refusal, match="revoked"):
        guest.invoke(LIST)


def test_computer_cannot_join_a_second_account(site, guest):
    colleague = Laptop()
    assert colleague.join(site, parse_link(invoke(site.person, INVITE)))["Until"] is None
    assert get_problem_code(guest.join(site, parse_link(invoke(site.person, INVITE)))) == "key_in_use"
    assert get_problem_code(colleague.join(site, create_pool_link(site))) == "key_in_use"


def test_token_with_an_expiry_can_neither_add_a_computer_nor_log_in(site):
    token = create_api_token(site.person.user)
    with pytest.raises(Refusal, match="limits or an expiry"):
        invoke_with_token(token, INVITE)
    with pytest.raises(Refusal, match="only the API token of a computer"):
        invoke_with_token(token, "/dms/me/login")


def test_computers_and_links_of_an_account_are_bounded(site, guest):
    links = [parse_link(guest.invoke(INVITE)) for _ in range(NUMBERS.computer_links_of_account_max)]
    with pytest.raises(Refusal, match="computer links"):
        guest.invoke(INVITE)
    codes = [get_problem_code(Laptop().join(site, link)) for link in links]
    assert codes == [""] * (NUMBERS.computers_of_account_max - 1) + ["too_many_computers"]


def test_site_cannot_use_a_link_for_a_computer(site):
    link = parse_link(invoke(site.person, INVITE))
    assert "without a site" in accept_invitation(site, link, FakeSite())["hint"]
    other = FakeSite()
    foreign = InvitationLink(
        other.did, "lab", link.addresses, link.key, link.expires_ns, link.until_ns, link.offers, ()
    )
    with pytest.raises(Refusal, match="does not invite a site"):
        invoke(site.root, "/dms/node/peers/join/preview", Link=foreign.sign(other.key).text())


def test_invitation_of_a_colleague_gives_role_and_team_to_one_account(site):
    invoke(site.root, "/dms/organisation/new", Name="lab")
    invoke(site.root, "/dms/team/new", Name="lab/vision")
    invited = invoke(
        site.root, "/dms/user/invite", Role="operator", Name="ada", Team="lab/vision", Computer=True
    )
    laptop, link = Laptop(), parse_link(invited, "ComputerLink")

    joined = laptop.join(site, link)

    assert (joined["Account"], joined["Guest"], get_role_name(laptop.row.identity)) == (
        "ada",
        False,
        "operator",
    )
    assert laptop.invoke("/dms/team/list")["Organisations"][0]["Teams"][0]["Members"][0]["Name"] == "ada"
    assert laptop.join(site, link) == joined
    with pytest.raises(Refusal, match="has been used"):
        accept_person_invitation(invited["Link"].split("/")[-2], "eve", PASSWORD)


def test_used_or_withdrawn_invitation_of_a_colleague_admits_no_computer(site):
    used, withdrawn = (invoke(site.root, "/dms/user/invite", Computer=True) for _ in range(2))
    accept_person_invitation(used["Link"].split("/")[-2], "ada", PASSWORD)
    invoke(site.root, "/dms/user/invitation/revoke", ID=withdrawn["ID"])
    codes = [
        get_problem_code(Laptop().join(site, parse_link(row, "ComputerLink"))) for row in (used, withdrawn)
    ]
    assert codes == ["invitation_spent", "invitation_ended"]
    assert not Computer.objects.exists()


def test_people_manage_their_own_computers_and_operators_those_with_fewer_rights(site, guest):
    operator, of_root = create_user("olga", role="operator").identity, Laptop()
    of_root.join(site, parse_link(invoke(site.root, INVITE)))

    assert [entry["Account"] for entry in guest.invoke(LIST)["Computers"]] == ["lena"]
    assert [entry["Account"] for entry in invoke(operator, LIST)["Computers"]] == ["lena", "root"]
    with pytest.raises(Refusal) as hidden:
        guest.invoke(REVOKE, ID=of_root.row.pk)
    with pytest.raises(Refusal) as forbidden:
        invoke(operator, REVOKE, ID=of_root.row.pk)
    assert (hidden.value.status, forbidden.value.status) == (404, 403)
    assert invoke(operator, REVOKE, ID=guest.row.pk)["Revoked"] == ["the computer air of lena"]


def test_endpoint_forgets_a_computer_whose_account_is_disabled_or_whose_token_is_revoked(site, guest):
    user = guest.row.identity.user
    set_user_active(user, active=False)
    assert not list_computer_keys()
    assert get_problem_code(guest.join(site, create_pool_link(site))) == "account_disabled"
    revoke_api_token(user, guest.row.token_key)
    assert not Computer.objects.exists()
