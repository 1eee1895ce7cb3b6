"""Makes one health check of an allocation, and returns whether it succeeded and a sentence about it.

A check has a limit for its total time, which a slow stream of bytes cannot extend, and for the bytes it reads. HTTP and
TCP checks only connect to the allocation's own address. They do not follow redirects or use proxies.
"""

from __future__ import annotations

import http.client
import socket
import time
from collections.abc import Callable
from contextlib import ExitStack, closing
from dataclasses import dataclass
from typing import Any

from capabilities.config.numbers import NUMBERS
from deployments.lifecycle.allocation.rules import health
from deployments.spec.ensemble.fields.endpoint import (
    HealthEndpoint,
    InvalidEndpointError,
    list_own_host_names,
    parse_http_endpoint,
)
from deployments.spec.ensemble.model import HealthcheckSpec
from workers.executors.base import Cause, Executor, ExecutorError, Streams
from workers.executors.commands import CommandTimeoutError
from workers.runner.health.connection import BoundedStream, ForeignAddressError, connect_to_execution
from workers.runner.health.listeners import describe_loopback_listener

READ_BYTES = 65_536  # of one read; a check uses at most NUMBERS.health_answer_max_bytes of an answer
HEAD_BYTES = 65_536  # the limit for the head of an answer, in addition to the body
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
    """Make one check. Nothing that the allocation does raises an exception."""
    started_at = time.monotonic()
    label, port = target.spec.type, target.spec.port

    def open_stream(to: int, max_bytes: int) -> BoundedStream:
        link = connect_to_execution(executor, target.execution_id, address, to, timeout_s)
        # The time of the service begins here: the engine may need seconds to open the first tunnel.
        through_engine = link.family == socket.AF_UNIX
        return BoundedStream(
            link,
            deadline=(time.monotonic() if through_engine else started_at) + timeout_s,
            max_bytes=max_bytes,
        )

    try:
        if target.spec.type == "command":
            label = f"command {' '.join(target.spec.exec)[: health.EXCERPT_LENGTH]}"
            return _check_command(target, executor, started_at, timeout_s)
        if target.spec.type == "http":
            endpoint = parse_http_endpoint(
                target.spec.endpoint, target.spec.port, list_own_host_names(target.name, target.dns_name)
            )
            label, port = f"GET {endpoint.target[: health.EXCERPT_LENGTH]}", endpoint.port
            return _check_http(target.spec, endpoint, open_stream, started_at)
        label = f"tcp {target.spec.port}"
        return _check_tcp(target.spec, open_stream, started_at)
    except (TimeoutError, CommandTimeoutError):
        return HealthCheckResult(
            False, f"{label} -> no answer within {health.format_check_duration(timeout_s)}"
        )
    except ExecutorError as error:
        return HealthCheckResult(
            None if error.cause in INCONCLUSIVE_CAUSES else False, f"{label} -> {error.detail}"
        )
    except (InvalidEndpointError, ForeignAddressError) as fault:
        return HealthCheckResult(False, f"{label} -> not asked: {fault}")
    except OSError as error:
        text = f"{label} -> {error.strerror or error} after {_format_elapsed(started_at)}"
        if isinstance(error, ConnectionRefusedError) and (
            advice := describe_loopback_listener(executor, target.execution_id, port)
        ):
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
    code, output = executor.run_inside(
        target.execution_id, target.spec.exec, timeout_s=timeout_s, max_bytes=limit + 1
    )
    text = f"exit code {code} after {_format_elapsed(started_at)}"
    if code:
        return HealthCheckResult(
            False, f"{text}: {health.format_response_excerpt(output)}" if output.strip() else text
        )
    problem = health.describe_response_mismatch(target.spec, output[:limit], cut=len(output) > limit)
    return HealthCheckResult(not problem, f"{text}, {problem}" if problem else text)


def _check_http(
    spec: HealthcheckSpec,
    endpoint: HealthEndpoint,
    open_stream: Callable[[int, int], BoundedStream],
    started_at: float,
) -> HealthCheckResult:
    limit = NUMBERS.health_answer_max_bytes
    with closing(open_stream(endpoint.port, limit + HEAD_BYTES)) as wire, ExitStack() as stack:
        wire.send(
            f"GET {endpoint.target} HTTP/1.1\r\nHost: {endpoint.host}\r\nUser-Agent: dms-healthcheck\r\n"
            "Accept: */*\r\nConnection: close\r\n\r\n".encode()
        )
        stream: Any = wire  # HTTPResponse needs only the method `makefile` of a socket
        response = stack.enter_context(http.client.HTTPResponse(stream, method="GET"))
        response.begin()
        label = f"GET {endpoint.target[: health.EXCERPT_LENGTH]} -> {response.status}"
        if not health.is_expected_status(spec.status, response.status):
            moved = response.getheader("Location")
            where = f" to {health.format_response_excerpt(moved.encode())}, not followed" if moved else ""
            return HealthCheckResult(False, f"{label} after {_format_elapsed(started_at)}{where}")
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
        except http.client.IncompleteRead as broken:
            body += broken.partial
            return bytes(body[:limit]), True
        if not chunk:
            return bytes(body), False
        body += chunk
    return bytes(body[:limit]), True


def _check_tcp(
    spec: HealthcheckSpec, open_stream: Callable[[int, int], BoundedStream], started_at: float
) -> HealthCheckResult:
    limit = NUMBERS.health_answer_max_bytes
    with closing(open_stream(spec.port, limit)) as wire:
        text = f"tcp {spec.port} -> connected after {_format_elapsed(started_at)}"
        if not spec.response.value:
            return HealthCheckResult(True, text)
        received = bytearray()
        try:
            while not health.has_read_enough(spec, bytes(received)) and (chunk := wire.read(READ_BYTES)):
                received += chunk
        except TimeoutError:
            if not received:
                raise
        problem = health.describe_response_mismatch(spec, bytes(received), cut=wire.is_exhausted)
    return HealthCheckResult(not problem, f"{text}, {problem}" if problem else text)
