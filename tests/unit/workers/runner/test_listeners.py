"""The kernel's tables of sockets tell whether a port listens only on the loopback."""

import socket
from pathlib import Path

from workers.runner.health.checks import find_loopback_only_address

HEADER = "  sl  local_address rem_address   st tx_queue rx_queue\n"


def test_a_real_listener_is_found_and_its_connections_are_not() -> None:
    with (
        socket.create_server(("127.0.0.2", 0)) as server,
        socket.create_connection(server.getsockname()) as client,
    ):
        tables = Path("/proc/net/tcp").read_text(encoding="ascii")
        assert find_loopback_only_address(tables, server.getsockname()[1]) == "127.0.0.2"
        assert find_loopback_only_address(tables, client.getsockname()[1]) == ""


def test_port_with_another_listener_is_not_reported_as_loopback_only() -> None:
    def table(*addresses: str) -> str:
        words = ((socket.inet_pton(socket.AF_INET6, one)) for one in addresses)
        printed = ("".join(f"{word:08X}" for word in memoryview(one).cast("I")) for one in words)
        return HEADER + "".join(f"   0: {one}:0050 {'0' * 32}:0000 0A 00000000:00000000\n" for one in printed)

    assert find_loopback_only_address(table("::1"), 80) == "::1"
    assert find_loopback_only_address(table("::ffff:127.0.0.1"), 80) == "127.0.0.1"
    assert find_loopback_only_address(table("::1", "::"), 80) == ""
    assert find_loopback_only_address("sh: cat: not found", 80) == ""
