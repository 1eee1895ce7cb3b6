"""Runs one health check of an allocation, and explains failures such as a server that listens only on loopback.

A check has a limit for its total time, which a slow stream of bytes cannot extend, and for the bytes it reads. HTTP and
TCP checks only connect to the allocation's own address. They do not follow redirects or use proxies.
"""

import http.client
import ipaddress
import re
import socket
import sys
import time
from collections.abc import Callable
from contextlib import ExitStack, closing, suppress
from dataclasses import dataclass
from functools import lru_cache
from pathlib import Path
from typing import Any

from capabilities.config.numbers import NUMBERS
from deployments.allocations.rules import health
from deployments.ensemble.fields.endpoint import (
    HealthEndpoint,
    InvalidEndpointError,
    list_own_host_names,
    parse_http_endpoint,
)
from deployments.ensemble.model import HealthcheckSpec
from workers.executors.base import Cause, Execution, Executor, ExecutorError, Streams
from workers.executors.commands import CommandTimeoutError
from workers.runner.health.connection import BoundedStream, ForeignAddressError, connect_to_execution

READ_BYTES = 65_536  # per read; NUMBERS.health_answer_max_bytes limits the total
HEAD_BYTES = 65_536  # limit for the response headers, in addition to the body
INCONCLUSIVE_CAUSES = frozenset({Cause.ENGINE_UNREACHABLE, Cause.GONE})

# A line of /proc/net/tcp or tcp6 in the state LISTEN. The kernel prints those before all others.
LISTENING = re.compile(r"^ *\d+: ([0-9A-F]{8}|[0-9A-F]{32}):([0-9A-F]{4}) [0-9A-F:]+ 0A ", re.MULTILINE)
TABLES = ("tcp", "tcp6")
TABLE_BYTES = 65_536
READ_TIMEOUT_S = 2.0
# Visitors and checks try a starting service many times a second.
CACHE_S = 3.0


@dataclass(frozen=True, slots=True)
class HealthCheckResult:
    """The result of one check. `good` is None when the check was impossible for a reason outside the allocation."""

    good: bool | None
    text: str


@dataclass(frozen=True, slots=True)
class HealthCheckTarget:
    """The target of a check: one execution with its names, and the specification of the check."""

    execution_id: str
    name: str
    dns_name: str
    spec: HealthcheckSpec


def run_health_check(
    target: HealthCheckTarget, executor: Executor, address: str, *, timeout_s: float
) -> HealthCheckResult:
    """Run one check. A misbehaving allocation gives a failed result, never an exception."""
    started_at = time.monotonic()
    label = target.spec.type
    port = target.spec.port

    def open_stream(target_port: int, max_bytes: int) -> BoundedStream:
        sock = connect_to_execution(executor, target.execution_id, address, target_port, timeout_s)
        deadline = started_at + timeout_s
        if sock.family == socket.AF_UNIX:
            # The engine may need seconds to open its first tunnel, which must not count against the service.
            deadline = time.monotonic() + timeout_s
        return BoundedStream(sock, deadline=deadline, max_bytes=max_bytes)

    try:
        if target.spec.type == "command":
            label = f"command {' '.join(target.spec.exec)[: health.EXCERPT_LENGTH]}"
            return _check_command(target, executor, started_at, timeout_s)
        if target.spec.type == "http":
            endpoint = parse_http_endpoint(
                target.spec.endpoint, target.spec.port, list_own_host_names(target.name, target.dns_name)
            )
            label = f"GET {endpoint.target[: health.EXCERPT_LENGTH]}"
            port = endpoint.port
            return _check_http(target.spec, endpoint, open_stream, started_at)
        label = f"tcp {target.spec.port}"
        return _check_tcp(target.spec, open_stream, started_at)
    except TimeoutError, CommandTimeoutError:
        return HealthCheckResult(
            False, f"{label} -> no answer within {health.format_check_duration(timeout_s)}"
        )
    except ExecutorError as error:
        if error.cause in INCONCLUSIVE_CAUSES:
            return HealthCheckResult(None, f"{label} -> {error.detail}")
        return HealthCheckResult(False, f"{label} -> {error.detail}")
    except (InvalidEndpointError, ForeignAddressError) as error:
        return HealthCheckResult(False, f"{label} -> not asked: {error}")
    except OSError as error:
        text = f"{label} -> {error.strerror or error} after {_format_elapsed(started_at)}"
        if isinstance(error, ConnectionRefusedError):
            advice = describe_loopback_listener(executor, target.execution_id, port)
            if advice:
                text += f": port {port} {advice}"
        return HealthCheckResult(False, text)
    except (http.client.HTTPException, ValueError) as error:
        kind = type(error).__name__
        return HealthCheckResult(
            False, f"{label} -> no HTTP answer ({kind}) after {_format_elapsed(started_at)}"
        )


def _format_elapsed(started_at: float) -> str:
    return health.format_check_duration(time.monotonic() - started_at)


def _check_command(
    target: HealthCheckTarget, executor: Streams, started_at: float, timeout_s: float
) -> HealthCheckResult:
    limit = NUMBERS.health_answer_max_bytes
    exit_code, output = executor.run_inside(
        target.execution_id, target.spec.exec, timeout_s=timeout_s, max_bytes=limit + 1
    )
    text = f"exit code {exit_code} after {_format_elapsed(started_at)}"
    if exit_code:
        if output.strip():
            text += f": {health.format_response_excerpt(output)}"
        return HealthCheckResult(False, text)
    problem = health.describe_response_mismatch(target.spec, output[:limit], cut=len(output) > limit)
    return HealthCheckResult(not problem, f"{text}, {problem}" if problem else text)


def _check_http(
    spec: HealthcheckSpec,
    endpoint: HealthEndpoint,
    open_stream: Callable[[int, int], BoundedStream],
    started_at: float,
) -> HealthCheckResult:
    limit = NUMBERS.health_answer_max_bytes
    with closing(open_stream(endpoint.port, limit + HEAD_BYTES)) as connection, ExitStack() as stack:
        connection.send(
            f"GET {endpoint.target} HTTP/1.1\r\nHost: {endpoint.host}\r\nUser-Agent: dms-healthcheck\r\n"
            "Accept: */*\r\nConnection: close\r\n\r\n".encode()
        )
        stream: Any = connection  # HTTPResponse needs only the method `makefile` of a socket
        response = stack.enter_context(http.client.HTTPResponse(stream, method="GET"))
        response.begin()
        label = f"GET {endpoint.target[: health.EXCERPT_LENGTH]} -> {response.status}"
        if not health.is_expected_status(spec.status, response.status):
            location = response.getheader("Location")
            redirect_note = (
                f" to {health.format_response_excerpt(location.encode())}, not followed" if location else ""
            )
            return HealthCheckResult(False, f"{label} after {_format_elapsed(started_at)}{redirect_note}")
        if not spec.response.value and spec.response.type in ("", "string"):
            return HealthCheckResult(True, f"{label} after {_format_elapsed(started_at)}")
        body, cut = _read_body(spec, response, limit)
    problem = health.describe_response_mismatch(spec, body, cut=cut)
    text = f"{label} after {_format_elapsed(started_at)}"
    return HealthCheckResult(not problem, f"{text}, {problem}" if problem else text)


def _read_body(spec: HealthcheckSpec, response: http.client.HTTPResponse, limit: int) -> tuple[bytes, bool]:
    """Return the beginning of the body, and whether there is more."""
    body = bytearray()
    while len(body) <= limit and not health.has_read_enough(spec, bytes(body)):
        try:
            chunk = response.read1(READ_BYTES)
        except http.client.IncompleteRead as error:
            body += error.partial
            return bytes(body[:limit]), True
        if not chunk:
            return bytes(body), False
        body += chunk
    return bytes(body[:limit]), True


def _check_tcp(
    spec: HealthcheckSpec, open_stream: Callable[[int, int], BoundedStream], started_at: float
) -> HealthCheckResult:
    limit = NUMBERS.health_answer_max_bytes
    with closing(open_stream(spec.port, limit)) as connection:
        text = f"tcp {spec.port} -> connected after {_format_elapsed(started_at)}"
        if not spec.response.value:
            return HealthCheckResult(True, text)
        received = bytearray()
        try:
            while not health.has_read_enough(spec, bytes(received)) and (
                chunk := connection.read(READ_BYTES)
            ):
                received += chunk
        except TimeoutError:
            if not received:
                raise
        problem = health.describe_response_mismatch(spec, bytes(received), cut=connection.is_exhausted)
    return HealthCheckResult(not problem, f"{text}, {problem}" if problem else text)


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
