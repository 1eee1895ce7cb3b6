"""`join` and `doctor` check both directions to another site, and say what will fail and what helps."""

from typing import Any

import pytest

from capabilities.models import Token as TokenRow
from capabilities.rules.refusal import Refusal
from capabilities.token.rules.tokens import TokenList
from dmsweb.launch.doctor.connections import check_connections
from node.actors import invocation
from node.actors.rules.envelope import Envelope
from node.actors.rules.handle import Handle
from node.peers.rules.delivery import Unreachable
from node.peers.rules.endpoint import ConnectionMode, EndpointAddress
from node.peers.rules.invitations import BASE_CAPABILITIES, POOL
from node.peers.rules.reachability import SitePair, explain_incoming_failure, explain_join_failure
from node.peers.services import connections
from node.peers.services.invitations import ACCEPT
from node.site.rules import list_invitation_warnings, list_site_invitation_warnings
from tests.support.node.fake_site import FakeSite
from tests.support.node.invitations import (
    JOIN,
    accept_invitation,
    create_invitation,
    get_problem_code,
    invoke,
    make_link,
)
from tests.support.node.messaging import Sender, parse_reply

pytestmark = [pytest.mark.ci, pytest.mark.django_db(transaction=True, databases=["default", "nonces"])]
CHECK = "/dms/node/peers/check"
POOLED = (*BASE_CAPABILITIES, POOL)
REMOTE = "https://gaming-pc.example:8765"
CONNECT = "`./dms machines connection anywhere`"
ENDPOINT = EndpointAddress("a" * 64)


def join_pool(here, there: FakeSite, *, version: str = "0.7.0", callback: Any = True) -> dict[str, Any]:
    """Join a site on another machine. `callback` is its response to the callback, or the refusal that it raises."""

    def answer(envelope: Envelope) -> dict[str, Any]:
        if envelope.behavior == ACCEPT:
            token = there.token(here.node.identity.did, *POOLED)
            return {
                "Record": there.record(addresses=[REMOTE]).document(),
                "Token": TokenList((token,)).document(),
            }
        if envelope.behavior != connections.CALLBACK:
            return {"Version": version}
        if isinstance(callback, Refusal):
            raise callback
        return {"Reached": callback}

    there.answer = answer
    return invoke(
        here.root, JOIN, Link=make_link(there, addresses=(REMOTE,), offers=POOLED, asks=POOLED).text()
    )


def request_callback(here, guest: FakeSite) -> dict[str, Any]:
    message = Sender(guest.key).message(
        here.handle, connections.CALLBACK, None, sender=Handle.from_key(guest.key.public)
    )
    return parse_reply(invocation.receive(message.to_json()))


def refuse_connections(count: int = 1) -> list[Exception]:
    return [Unreachable("connect", "no route to 10.1.2.3", again=True, lasting=True) for _ in range(count)]


def test_join_has_no_warning_if_both_directions_work(here, there):
    assert "Warnings" not in join_pool(here, there)
    endpoint, site = check_connections(invoke(here.root, CHECK))
    assert endpoint.ok and endpoint.detail.startswith("off")
    assert site.ok and site.detail.startswith("reachable in both directions (HTTPS, ")


def test_join_and_doctor_say_what_fails_if_the_inviter_cannot_call_back(here, there):
    (warning,) = join_pool(here, there, callback=False)["Warnings"]
    assert warning.startswith(
        "there cannot connect to this site, so deployments on there cannot fetch uploads"
    )
    assert warning.index(f"{CONNECT} on both sites") < warning.index("DMS_TLS=self ./dms up --bind")
    site = check_connections(invoke(here.root, CHECK))[1]
    assert not site.ok
    assert all(text in warning for text in (site.detail, site.cost, site.hint))


def test_callback_is_requested_after_a_hello_with_the_current_addresses(here, there):
    join_pool(here, there)
    hello, callback = there.seen[-2:]
    assert ("Record" in hello.payload(), callback.behavior) == (True, connections.CALLBACK)


@pytest.mark.parametrize("callback", [Refusal("rate_limit_exceeded", "too many", status=429), "yes"])
def test_callback_without_a_result_is_no_failure(here, there, monkeypatch, callback):
    monkeypatch.setenv("DMS_ADVERTISE", "https://laptop.example")
    assert "Warnings" not in join_pool(here, there, callback=callback)
    site = check_connections(invoke(here.root, CHECK))[1]
    assert site.ok and site.detail.endswith("the other direction could not be tested")


def test_doctor_reports_a_pooled_site_that_cannot_be_reached_and_skips_other_sites(here, there):
    join_pool(here, there)
    accept_invitation(here, create_invitation(here), FakeSite(name="not pooled"))
    there.failures = refuse_connections()
    (site,) = check_connections(invoke(here.root, CHECK))[1:]
    assert (site.ok, site.detail) == (False, "this site cannot reach there (no route to 10.1.2.3)")
    assert CONNECT in site.hint


def test_callback_returns_only_whether_the_caller_was_reached(here, there):
    accept_invitation(here, create_invitation(here), there)
    assert request_callback(here, there) == {"Reached": True}
    there.failures = refuse_connections()
    assert request_callback(here, there) == {"Reached": False}


def test_callbacks_are_limited_and_only_for_known_sites(here, there):
    assert get_problem_code(request_callback(here, there)) == "not_authorized"
    with pytest.raises(Refusal, match="only a site that this one knows"):
        invoke(here.root, connections.CALLBACK)
    accept_invitation(here, create_invitation(here), there)
    there.seen.clear()
    outcomes = [get_problem_code(request_callback(here, there)) for _ in range(5)]
    assert outcomes == ["", "", "", "", "rate_limit_exceeded"]
    assert len(there.seen) == 4


def test_join_with_a_loopback_link_names_the_cause_and_keeps_no_token(here, there):
    there.failures = [Unreachable("protocol", "another site answers", again=True, lasting=True)]
    with pytest.raises(Refusal) as refused:
        invoke(here.root, JOIN, Link=make_link(there).text())
    assert refused.value.code == "unreachable"
    assert refused.value.detail.startswith(
        "the link points to 127.0.0.1, so it works only on the machine of there"
    )
    assert f"the owner of there runs {CONNECT}" in refused.value.hint
    assert not TokenRow.objects.filter(subject=there.did).exists()


@pytest.mark.parametrize(
    ("endpoint", "own_mode", "advice"),
    [
        (None, ConnectionMode.ANYWHERE, f"behind a router or a firewall, the owner of there runs {CONNECT}"),
        (ENDPOINT, ConnectionMode.NOT_ASKED, f"run {CONNECT} here"),
        (ENDPOINT, ConnectionMode.ANYWHERE, f"both of you run {CONNECT}"),
        (
            EndpointAddress("a" * 64, "https://relay.example"),
            ConnectionMode.DIRECT,
            f"both of you run {CONNECT}",
        ),
        (
            EndpointAddress("a" * 64, "https://relay.example"),
            ConnectionMode.ANYWHERE,
            "both sites have a relay",
        ),
    ],
)
def test_failed_join_says_which_side_has_to_act(endpoint, own_mode, advice):
    link = make_link(FakeSite(), addresses=(REMOTE,), endpoint=endpoint)
    assert advice in explain_join_failure(link, own_mode, Unreachable("connect", "no route")).hint


@pytest.mark.parametrize(
    ("own_mode", "has_endpoint", "advice"),
    [
        (ConnectionMode.OFF, False, f"run {CONNECT} on both sites."),
        (ConnectionMode.ANYWHERE, False, f"run {CONNECT} on there."),
        (ConnectionMode.OFF, True, f"run {CONNECT} here."),
        (ConnectionMode.DIRECT, True, f"run {CONNECT} on both sites, which allows a relay"),
    ],
)
def test_one_way_connection_says_which_side_has_to_act(own_mode, has_endpoint, advice):
    assert explain_incoming_failure(SitePair("there", own_mode, has_endpoint)).hint.startswith(advice)


@pytest.mark.parametrize("address", ["http://127.0.0.1:8765", "http://192.168.1.20:8765"])
def test_warning_for_an_unusable_invitation_suggests_connect_before_tls(address):
    (warning,) = list_site_invitation_warnings([address])
    assert warning.index(CONNECT) < warning.index("DMS_TLS=self ./dms up --bind ADDRESS")


def test_user_and_worker_invitations_warn_only_about_addresses():
    (warning,) = list_invitation_warnings(["http://127.0.0.1:8765"])
    assert "DMS_TLS=self ./dms up --bind ADDRESS" in warning and CONNECT not in warning
    assert not list_site_invitation_warnings([REMOTE])


@pytest.mark.parametrize(
    ("endpoint", "is_ok", "detail"),
    [
        ({"State": "down", "Detail": "port in use"}, False, "the endpoint is down: port in use"),
        ({"Mode": "direct"}, True, "directly only; UDP addresses: 192.168.1.20:9765"),
        ({"Relay": "https://relay.example"}, True, "from anywhere, with the relay https://relay.example"),
        ({}, False, "from anywhere, but no relay answers"),
    ],
)
def test_doctor_shows_the_state_of_the_endpoint(endpoint, is_ok, detail):
    running = {
        "Mode": "anywhere",
        "State": "up",
        "Detail": "",
        "Relay": "",
        "Addresses": ["192.168.1.20:9765"],
    }
    (check,) = check_connections({"Endpoint": running | endpoint, "Sites": []})
    assert check.ok is is_ok
    assert check.detail.startswith(detail)
