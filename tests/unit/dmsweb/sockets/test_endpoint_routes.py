"""The routes that a web process serves to the streams of the iroh endpoint."""

import json

import pytest

from dmsweb.sockets.tunnels import HANDLE_PATH, INVOKE_PATH
from node.peers.rules.delivery import UNKNOWN_ENDPOINT_CODE
from node.peers.services.hello import HELLO
from tests.support.computers import is_websocket_accepted, send_through_endpoint
from tests.support.node.messaging import Sender, create_local_site
from workers.iroh.control import UNKNOWN_SENDER, format_known_sender

pytestmark = [pytest.mark.ci, pytest.mark.django_db(transaction=True, databases=["default", "nonces"])]
KNOWN_SENDER = format_known_sender("ab" * 32)


@pytest.fixture
def site():
    with create_local_site() as made:
        yield made


@pytest.mark.parametrize("sender", [KNOWN_SENDER, UNKNOWN_SENDER])
@pytest.mark.parametrize("path", ["/", "/login/", "/admin/", "/api/v1/deployments/", "/metrics", "/join/"])
def test_pages_and_rest_are_not_served(site, sender, path):
    assert [send_through_endpoint([sender], method, path).status for method in ("GET", "POST")] == [404, 404]


def test_websockets_of_the_dashboard_are_not_served(site):
    assert not is_websocket_accepted(KNOWN_SENDER, "/ws/live/")


def test_unknown_key_opens_no_websocket(site):
    assert not is_websocket_accepted(UNKNOWN_SENDER, "/ws/site/download/")


def test_unknown_key_may_say_hello_but_call_nothing_else(site):
    caller = Sender().trusted()
    hello, status = (caller.message(site.handle, path).to_json() for path in (HELLO, "/public/status"))

    assert send_through_endpoint([UNKNOWN_SENDER], "POST", INVOKE_PATH, hello).status == 200
    refused = send_through_endpoint([UNKNOWN_SENDER], "POST", INVOKE_PATH, status)
    assert refused.status == 403
    assert json.loads(refused.body)["type"] == f"urn:dms:problem:{UNKNOWN_ENDPOINT_CODE}"
    assert send_through_endpoint([KNOWN_SENDER], "POST", INVOKE_PATH, status).status == 200


@pytest.mark.parametrize(
    "senders", [[], [UNKNOWN_SENDER, KNOWN_SENDER], [KNOWN_SENDER, KNOWN_SENDER], ["127.0.0.1"]]
)
def test_forged_sender_header_counts_as_unknown(site, senders):
    assert send_through_endpoint([KNOWN_SENDER], "GET", HANDLE_PATH).status == 200
    assert send_through_endpoint(senders, "GET", HANDLE_PATH).status == 404


def test_stream_carries_only_one_request(site):
    assert send_through_endpoint([KNOWN_SENDER], "GET", HANDLE_PATH).get_header(b"connection") == "close"
