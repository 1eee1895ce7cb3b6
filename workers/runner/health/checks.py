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
from workers.executors.commands import TookTooLong
from workers.runner.health.connection import NotAnAllocation, Wire, connected
from workers.runner.health.listeners import loopback_advice

READ_BYTES = 65_536  # of one read; a check uses at most NUMBERS.health_answer_max_bytes of an answer
HEAD_BYTES = 65_536  # the limit for the head of an answer, in addition to the body
UNTOLD = frozenset({Cause.ENGINE_UNREACHABLE, Cause.GONE})


@dataclass(frozen=True, slots=True)
class Answer:
    """The result of one check. `good` is None when the check was impossible for a reason outside the allocation."""

    good: bool | None
    text: str


@dataclass(frozen=True, slots=True)
class Asked:
    """The target of a check: one execution with its names, and the specification of the check."""

    execution_id: str
    name: str
    dns_name: str
    spec: HealthcheckSpec


def ask(asked: Asked, executor: Executor, address: str, *, timeout_s: float) -> Answer:
    """Make one check. Nothing that the allocation does raises an exception."""
    began = time.monotonic()
    what, port = asked.spec.type, asked.spec.port

    def wire_to(to: int, max_bytes: int) -> Wire:
        link = connected(executor, asked.execution_id, address, to, timeout_s)
        # The time of the service begins here: the engine may need seconds to open the first tunnel.
        through_engine = link.family == socket.AF_UNIX
        return Wire(
            link, deadline=(time.monotonic() if through_engine else began) + timeout_s, max_bytes=max_bytes
        )

    try:
        if asked.spec.type == "command":
            what = f"command {' '.join(asked.spec.exec)[: health.EXCERPT_LENGTH]}"
            return _command(asked, executor, began, timeout_s)
        if asked.spec.type == "http":
            endpoint = parse_http_endpoint(
                asked.spec.endpoint, asked.spec.port, list_own_host_names(asked.name, asked.dns_name)
            )
            what, port = f"GET {endpoint.target[: health.EXCERPT_LENGTH]}", endpoint.port
            return _http(asked.spec, endpoint, wire_to, began)
        what = f"tcp {asked.spec.port}"
        return _tcp(asked.spec, wire_to, began)
    except (TimeoutError, TookTooLong):
        return Answer(False, f"{what} -> no answer within {health.format_check_duration(timeout_s)}")
    except ExecutorError as error:
        return Answer(None if error.cause in UNTOLD else False, f"{what} -> {error.detail}")
    except (InvalidEndpointError, NotAnAllocation) as fault:
        return Answer(False, f"{what} -> not asked: {fault}")
    except OSError as error:
        text = f"{what} -> {error.strerror or error} after {_since(began)}"
        if isinstance(error, ConnectionRefusedError) and (
            advice := loopback_advice(executor, asked.execution_id, port)
        ):
            text += f": port {port} {advice}"
        return Answer(False, text)
    except (http.client.HTTPException, ValueError) as error:
        kind = type(error).__name__
        return Answer(False, f"{what} -> no HTTP answer ({kind}) after {_since(began)}")


def _since(began: float) -> str:
    return health.format_check_duration(time.monotonic() - began)


def _command(asked: Asked, executor: Streams, began: float, timeout_s: float) -> Answer:
    limit = NUMBERS.health_answer_max_bytes
    code, output = executor.run_inside(
        asked.execution_id, asked.spec.exec, timeout_s=timeout_s, max_bytes=limit + 1
    )
    text = f"exit code {code} after {_since(began)}"
    if code:
        return Answer(False, f"{text}: {health.format_response_excerpt(output)}" if output.strip() else text)
    fault = health.describe_response_mismatch(asked.spec, output[:limit], cut=len(output) > limit)
    return Answer(not fault, f"{text}, {fault}" if fault else text)


def _http(
    spec: HealthcheckSpec, endpoint: HealthEndpoint, wire_to: Callable[[int, int], Wire], began: float
) -> Answer:
    limit = NUMBERS.health_answer_max_bytes
    with closing(wire_to(endpoint.port, limit + HEAD_BYTES)) as wire, ExitStack() as stack:
        wire.send(
            f"GET {endpoint.target} HTTP/1.1\r\nHost: {endpoint.host}\r\nUser-Agent: dms-healthcheck\r\n"
            "Accept: */*\r\nConnection: close\r\n\r\n".encode()
        )
        stream: Any = wire  # HTTPResponse needs only the method `makefile` of a socket
        response = stack.enter_context(http.client.HTTPResponse(stream, method="GET"))
        response.begin()
        what = f"GET {endpoint.target[: health.EXCERPT_LENGTH]} -> {response.status}"
        if not health.is_expected_status(spec.status, response.status):
            moved = response.getheader("Location")
            where = f" to {health.format_response_excerpt(moved.encode())}, not followed" if moved else ""
            return Answer(False, f"{what} after {_since(began)}{where}")
        if not spec.response.value and spec.response.type in ("", "string"):
            return Answer(True, f"{what} after {_since(began)}")
        body, cut = _body(spec, response, limit)
    fault = health.describe_response_mismatch(spec, body, cut=cut)
    text = f"{what} after {_since(began)}"
    return Answer(not fault, f"{text}, {fault}" if fault else text)


def _body(spec: HealthcheckSpec, response: http.client.HTTPResponse, limit: int) -> tuple[bytes, bool]:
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


def _tcp(spec: HealthcheckSpec, wire_to: Callable[[int, int], Wire], began: float) -> Answer:
    limit = NUMBERS.health_answer_max_bytes
    with closing(wire_to(spec.port, limit)) as wire:
        text = f"tcp {spec.port} -> connected after {_since(began)}"
        if not spec.response.value:
            return Answer(True, text)
        received = bytearray()
        try:
            while not health.has_read_enough(spec, bytes(received)) and (chunk := wire.read(READ_BYTES)):
                received += chunk
        except TimeoutError:
            if not received:
                raise
        fault = health.describe_response_mismatch(spec, bytes(received), cut=wire.used_up)
    return Answer(not fault, f"{text}, {fault}" if fault else text)
