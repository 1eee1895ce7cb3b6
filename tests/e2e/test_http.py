"""HTTP as clients speak it: offers to upgrade a connection, and requests that are not well-formed."""

import json
import socket
import time

import pytest

from capabilities.config.numbers import NUMBERS
from capabilities.key.rules.keys import PrivateKey
from node.actors.rules.envelope import Envelope, compose_envelope
from node.actors.rules.handle import Handle
from node.actors.rules.inboxes import REPLY_TO
from tests.support.curl import each_offer, post_with_curl
from tests.support.site import Site


@each_offer
def test_the_rest_api_gets_the_body_of_a_request_that_offers_an_upgrade(site: Site, offer) -> None:
    own = site.ask("/dms/node/peers/self")["DID"]["uri"]
    headers = ("-H", f"Authorization: Bearer {site.token}", "-H", "Content-Type: application/json")
    body = json.dumps({"Who": own, "Can": "/dms"})
    answers = post_with_curl(f"{site.url}/api/v1/dms/cap/check", [body] * 3, *offer, *headers)
    assert [json.loads(answer).get("Why") for answer in answers] == ["this node itself"] * 3
    assert "Unsupported upgrade" not in site.log("web")


@each_offer
def test_the_actor_endpoint_gets_the_envelope_of_a_request_that_offers_an_upgrade(site: Site, offer) -> None:
    key, to = PrivateKey.generate(), Handle.from_did(site.ask("/dms/node/peers/self")["DID"]["uri"])
    questions = [
        compose_envelope(
            to=to,
            behavior="/dms/cap/list",
            sender=Handle.from_key(key.public),
            payload={},
            nonce=nonce,
            now_ns=time.time_ns(),
            reply_to=f"{REPLY_TO}{nonce}",
        ).sign(key)
        for nonce in (1, 2)
    ]
    answers = post_with_curl(
        f"{site.url}/api/v1/actor/invoke", [one.to_json().decode() for one in questions], *offer
    )
    assert [Envelope.parse(one.encode()).behavior for one in answers] == [one.reply_to for one in questions]


def status_of(site: Site, line: str, headers: str = "", body: str = "") -> int:
    with socket.create_connection(("127.0.0.1", site.document["port"]), 30) as connection:
        connection.sendall(f"{line} HTTP/1.1\r\nHost: 127.0.0.1\r\n{headers}\r\n{body}".encode())
        return int(connection.makefile("rb").readline().split()[1])


def test_request_with_conflicting_length_headers_is_refused(site: Site) -> None:
    headers = "Content-Length: 2\r\nTransfer-Encoding: chunked\r\n"
    assert status_of(site, "GET /api/v1/actor/handle", headers, "2\r\n{}\r\n0\r\n\r\n") == 400


@pytest.mark.parametrize(
    ("line", "status"),
    [("GET http://127.0.0.1/api/v1/actor/handle", 200), ("GET handle", 400), ("CONNECT 127.0.0.1:1", 400)],
)
def test_request_target_must_be_a_path_or_url(site: Site, line: str, status: int) -> None:
    assert status_of(site, line) == status


def test_endless_request_header_is_refused_at_the_size_limit(site: Site) -> None:
    assert status_of(site, "GET /api/v1/actor/handle", f"Cookie: a={'b' * 100_000}\r\n") == 200
    start = "GET / HTTP/1.1\r\nCookie: a="
    with socket.create_connection(("127.0.0.1", site.document["port"]), 30) as connection:
        connection.sendall(start.ljust(NUMBERS.request_head_max_bytes + 1, "b").encode())
        assert connection.recv(12) == b"HTTP/1.1 400"
