"""Hosts of services, and the headers that pass: decided without a network."""

import pytest

from deployments.addresses.rules import TOKEN_PREFIX, suggest_web_names
from dmsweb.addresses.rules.headers import (
    is_cross_origin_request,
    rewrite_request_headers,
    rewrite_response_headers,
)
from dmsweb.addresses.rules.hosts import build_safe_location, find_service_host, find_service_name_in_host

OWN = ("localhost", "127.0.0.1", "[::1]", "dms.example.org", "www.apps.example.org")
DOMAIN = "apps.example.org"


@pytest.mark.parametrize(
    ("host", "name"),
    [
        ("notebook.localhost:8765", "notebook"),
        ("NoteBook.Apps.Example.org.", "notebook"),
        ("notebook.apps.example.org:443", "notebook"),
        ("localhost:8765", None),
        ("127.0.0.1", None),
        ("[::1]:8765", None),
        ("dms.example.org", None),
        ("www.apps.example.org", None),  # a host of the site itself
        ("apps.example.org", None),
        ("a.b.localhost", None),
        ("a.example.org", None),
        ("-a.localhost", None),
        ("", None),
        ("a b.localhost", None),
    ],
)
def test_host_header_selects_the_service(host: str, name: str | None) -> None:
    assert find_service_name_in_host(host, DOMAIN, OWN) == name


def test_without_a_domain_only_localhost_has_service_host_names() -> None:
    assert find_service_name_in_host("notebook.apps.example.org", "", OWN) is None
    assert find_service_host("192.0.2.1:8765", "notebook", "") is None
    assert find_service_host("site.dms.invalid", "notebook", DOMAIN) is None
    assert find_service_host("dms.example.org:8443", "notebook", DOMAIN) == "notebook.apps.example.org:8443"
    assert {find_service_host(host, "a", DOMAIN) for host in ("127.0.0.1:1", "localhost:1", "[::1]:1")} == {
        "a.localhost:1"
    }


def test_suggested_web_names_are_short_and_valid() -> None:
    assert suggest_web_names("My Lab ü!", "web", 8888) == ["my-lab-u", "my-lab-u-web", "my-lab-u-8888"]
    assert suggest_web_names("漢字", "漢字", 80)[0] == "service"
    assert all(
        len(name) <= 46 and not name.endswith("-") for name in suggest_web_names("x" * 200, "y" * 63, 65535)
    )


def test_hop_by_hop_and_site_headers_are_stripped() -> None:
    sent = [
        (b"host", b"a.localhost:1"),
        (b"connection", b"close, X-Mine"),
        (b"x-mine", b"1"),
        (b"x-forwarded-proto", b"https"),
        (b"cookie", b"x=1; dms_session_8765=s; __Host-dms_visit=v; dms_sessions=kept"),
        (b"cookie", b"dms_csrf_1=c"),
    ]
    assert rewrite_request_headers(sent, client="192.0.2.7", scheme="http") == [
        (b"host", b"a.localhost:1"),
        (b"cookie", b"x=1; dms_sessions=kept"),
        (b"x-forwarded-for", b"192.0.2.7"),
        (b"x-forwarded-host", b"a.localhost:1"),
        (b"x-forwarded-proto", b"http"),
    ]
    answer = [
        (b"set-cookie", b"a=1; DOMAIN = example.org; Path=/"),
        (b"set-cookie", b"__Host-dms_session_1=x"),
    ]
    assert rewrite_response_headers(200, answer) == [(b"set-cookie", b"a=1; Path=/")]
    assert rewrite_response_headers(304, [(b"content-length", b"5"), (b"etag", b"x")]) == [(b"etag", b"x")]


def test_origin_header_decides_when_fetch_metadata_is_missing() -> None:
    here = "http://a.localhost:1"
    assert not is_cross_origin_request([], "GET", here)
    assert not is_cross_origin_request([(b"origin", here.encode())], "POST", here)
    assert is_cross_origin_request([(b"origin", b"http://b.localhost:1")], "POST", here)
    assert is_cross_origin_request([(b"origin", b"null")], "POST", here)


@pytest.mark.parametrize("path", ["//evil.example", "/\\evil.example", "https://evil.example", "", "/a\nb"])
def test_redirect_location_never_points_to_another_host(path: str) -> None:
    assert build_safe_location("http://a.localhost", path) in ("/", f"http://a.localhost{path}")


def test_a_service_token_in_a_cookie_does_not_reach_the_service():
    sent = [(b"cookie", b"theme=dark; key=dms_" + b"0" * 64)]
    assert dict(rewrite_request_headers(sent, client="192.0.2.7", scheme="http"))[b"cookie"] == b"theme=dark"


def test_a_subprotocol_with_a_token_of_the_site_is_not_offered_to_the_service() -> None:
    api_token, service_token = "a" * 64, TOKEN_PREFIX + "b" * 64
    sent = [(b"sec-websocket-protocol", f"v1.Kernel, key.{api_token},key.{service_token}, chat".encode())]
    passed = dict(rewrite_request_headers(sent, client="192.0.2.7", scheme="http", api_token=api_token))
    assert passed[b"sec-websocket-protocol"] == b"v1.Kernel, chat"
