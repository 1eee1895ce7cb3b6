"""The listening socket and what is said when there is none."""

import socket

import pytest

from dmsweb.launch.listen import build_local_site_url, open_listener, resolve_wildcard_address
from dmsweb.launch.report import StartupError


def test_port_in_use_raises_a_startup_error() -> None:
    with socket.socket() as other:
        other.bind(("127.0.0.1", 0))
        other.listen()
        port = other.getsockname()[1]
        with pytest.raises(StartupError, match=f"port {port} on 127.0.0.1 is in use"):
            open_listener("127.0.0.1", port)


def test_port_zero_reuses_the_remembered_port_when_it_is_free() -> None:
    with open_listener("127.0.0.1", 0) as first:
        port = first.getsockname()[1]
        with open_listener("127.0.0.1", 0, remembered=port) as second:
            assert second.getsockname()[1] != port
    with open_listener("127.0.0.1", 0, remembered=port) as third:
        assert third.getsockname()[1] == port


def test_an_address_of_another_machine_is_refused() -> None:
    with pytest.raises(StartupError, match="not an address of this machine"):
        open_listener("192.0.2.1", 0)


@pytest.mark.parametrize(
    ("bind", "url", "address"),
    [
        ("127.0.0.1", "http://127.0.0.1:80", "127.0.0.1"),
        ("0.0.0.0", "http://127.0.0.1:80", "127.0.0.1"),
        ("::", "http://[::1]:80", "::1"),
        ("fe80::1", "http://[fe80::1]:80", "fe80::1"),
    ],
)
def test_bind_address_resolves_to_a_local_url(bind: str, url: str, address: str) -> None:
    assert build_local_site_url(bind, 80) == url
    assert resolve_wildcard_address(bind) == address
