"""Explains a refused connection: by default, many servers listen only on their container's loopback address."""

import ipaddress
import re
import sys
import time
from contextlib import suppress
from functools import lru_cache
from pathlib import Path

from workers.executors.base import Execution, Executor, ExecutorError
from workers.executors.commands import CommandTimeoutError

# A line of /proc/net/tcp or tcp6 in the state LISTEN. The kernel prints those before all others.
LISTENING = re.compile(r"^ *\d+: ([0-9A-F]{8}|[0-9A-F]{32}):([0-9A-F]{4}) [0-9A-F:]+ 0A ", re.MULTILINE)
TABLES = ("tcp", "tcp6")
TABLE_BYTES = 65_536
READ_TIMEOUT_S = 2.0
# Visitors and checks try a starting service many times a second.
CACHE_S = 3.0


def find_loopback_only_address(tables: str, port: int) -> str:
    """Return the loopback address at which a port listens; empty if it listens elsewhere too, or nowhere."""
    addresses = [
        _parse_address(text) for text, number in LISTENING.findall(tables) if int(number, 16) == port
    ]
    return str(addresses[0]) if addresses and all(address.is_loopback for address in addresses) else ""


def _parse_address(text: str) -> ipaddress.IPv4Address | ipaddress.IPv6Address:
    words = (
        int(text[offset : offset + 8], 16).to_bytes(4, sys.byteorder) for offset in range(0, len(text), 8)
    )
    address = ipaddress.ip_address(b"".join(words))
    if isinstance(address, ipaddress.IPv6Address) and address.ipv4_mapped:
        return address.ipv4_mapped
    return address


def describe_loopback_listener(executor: Executor, execution_id: str, port: int) -> str:
    """Return a hint if the port is known to listen only on a loopback address, else an empty string."""
    tables = _read_socket_tables(executor, execution_id, int(time.monotonic() / CACHE_S))  # type: ignore[arg-type]
    address = find_loopback_only_address(tables, port)
    if not address:
        return ""
    return f"listens only on {address} inside its container; let the program listen on 0.0.0.0"


@lru_cache(maxsize=64)
def _read_socket_tables(executor: Executor, execution_id: str, period: int) -> str:
    """Return a container's TCP socket tables. `period` is only a cache key, which makes entries expire."""
    with suppress(ExecutorError, CommandTimeoutError):
        execution = executor.inspect(execution_id)
        if not execution.pid:
            return ""
        if tables := _read_tables_from_host(execution):
            return tables
        command = ["cat", *(f"/proc/net/{name}" for name in TABLES)]
        _, output = executor.run_inside(
            execution_id, command, timeout_s=READ_TIMEOUT_S, max_bytes=TABLE_BYTES
        )
        return output.decode("latin-1")
    return ""


def _read_tables_from_host(execution: Execution) -> str:
    """Read the tables in this machine's /proc, which needs no program in the image."""
    folder = Path(f"/proc/{execution.pid}/net")
    tables = ""
    with suppress(OSError):
        # The PID refers to another process if the site runs in a container, or the engine in a virtual machine.
        if f"-- {execution.priv_addr}\n" in (folder / "fib_trie").read_text(encoding="ascii"):
            for name in TABLES:
                with (folder / name).open(encoding="ascii") as table:
                    tables += table.read(TABLE_BYTES) + "\n"
    return tables
