"""Runs one health check of an allocation and returns its result with a description.

A check has a limit for its total time, which a slow stream of bytes cannot extend, and for the bytes it reads. HTTP and
TCP checks only connect to the allocation's own address. They do not follow redirects or use proxies.
"""

import http.client
import socket
import time
from collections.abc import Callable
from contextlib import ExitStack, closing
from dataclasses import dataclass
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
from workers.executors.base import Cause, Executor, ExecutorError, Streams
from workers.executors.commands import CommandTimeoutError
from workers.runner.health.connection import BoundedStream, ForeignAddressError, connect_to_execution
from workers.runner.health.listeners import describe_loopback_listener

READ_BYTES = 65_536  # per read; NUMBERS.health_answer_max_bytes limits the total
HEAD_BYTES = 65_536  # limit for the response headers, in addition to the body
INCONCLUSIVE_CAUSES = frozenset({Cause.ENGINE_UNREACHABLE, Cause.GONE})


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
