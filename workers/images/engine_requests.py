"""Asks the engine something that it answers only after a registry has answered, which may be never.

The SDK waits for the head of an answer and cannot be interrupted. This module asks on a connection of its own and
closes it when nobody wants the answer any more. The engine then ends a download, too.
"""

import json
import socket
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from http import HTTPStatus
from http.client import HTTPConnection, HTTPException
from typing import cast
from urllib.parse import urlencode

import requests
from docker.errors import APIError, NotFound

from node.workers.stopping import raise_if_stopping
from workers.docker.engine import Engine
from workers.docker.hijack import connect_to_engine
from workers.docker.rules.documents import EngineEvent
from workers.docker.streams import read_batches_in_thread

FAILED = 400  # from this status on, the answer is an error
MESSAGE_MAX_BYTES = 65_536


class _Connection(HTTPConnection):
    """A connection to the engine, which another thread can end at any time."""

    def __init__(self, address: str) -> None:
        super().__init__("engine")
        self._address = address
        self._ended = False

    def connect(self) -> None:
        """Connect, without a limit on the time between two bytes."""
        self.sock = connect_to_engine(self._address)
        self.sock.settimeout(None)
        if self._ended:
            self.abort()

    def abort(self) -> None:
        """Break the connection; a thread that reads from it notices at once."""
        self._ended = True
        if self.sock is not None:
            with suppress(OSError):
                self.sock.shutdown(socket.SHUT_RDWR)


def stream_engine_request(
    engine: Engine,
    method: str,
    path: str,
    *,
    params: Mapping[str, str | list[str]] | None = None,
    headers: Mapping[str, str] | None = None,
    body: bytes | Iterator[bytes] = b"",
    stopped: Callable[[], bool],
) -> Iterator[EngineEvent]:
    """Yield the JSON objects of the engine's answer as they arrive, until it ends or `stopped()` is true.

    An answer with an error is one object with the members `error` and `status`. A broken connection raises
    requests.ConnectionError, and a worker that is stopping Interrupted.
    """
    version = engine.client().api_version
    connection = _Connection(engine.address)

    def documents() -> Iterator[EngineEvent]:
        try:
            target = f"/v{version}{path}?{urlencode(params or {}, doseq=True)}"
            # The engine may answer, for example with an error, before it has got everything.
            with suppress(BrokenPipeError):
                connection.request(method, target, body=body, headers=dict(headers or {}))
            with connection.getresponse() as response:
                if response.status >= FAILED:
                    yield {
                        "error": _parse_error_message(response.read(MESSAGE_MAX_BYTES)),
                        "status": response.status,
                    }
                    return
                for line in response:
                    if event := parse_engine_event(line):
                        yield event
        except (OSError, HTTPException) as error:
            raise requests.ConnectionError(str(error) or type(error).__name__) from error
        finally:
            connection.close()

    def should_stop() -> bool:
        raise_if_stopping()
        return stopped()

    for arrived in read_batches_in_thread(documents(), should_stop, connection.abort):
        yield from arrived


def parse_engine_event(line: bytes | str) -> EngineEvent | None:
    """Return the object in a line of an answer, if it has one. A failure always has the member `error`."""
    try:
        document = json.loads(line)
    except ValueError:
        return None
    if not isinstance(document, dict):
        return None
    event = cast("EngineEvent", document)
    if detail := event.get("errorDetail"):  # newer engines send only this
        event.setdefault("error", detail.get("message") or "the engine gives no reason")
    return event


def post_and_wait(engine: Engine, path: str, *, within_s: float, **params: str) -> EngineEvent:
    """Post a request whose answer comes when a container has ended, and return it. Raise the SDK's exceptions.

    Unlike the SDK's own methods, this does not keep a worker that is stopping.
    """
    until = time.monotonic() + within_s
    events = list(
        stream_engine_request(engine, "POST", path, params=params, stopped=lambda: time.monotonic() > until)
    )
    last_event = events[-1] if events else {}
    if "error" in last_event:
        response = requests.Response()
        response.status_code = int(last_event["status"])
        kind = NotFound if response.status_code == HTTPStatus.NOT_FOUND else APIError
        raise kind(last_event["error"], response=response, explanation=last_event["error"])
    if not events and time.monotonic() > until:
        raise requests.Timeout(f"no answer within {within_s:g} s")
    return last_event


def _parse_error_message(body: bytes) -> str:
    """Return the words of an error. A proxy in front of the engine answers with plain text or with a page."""
    try:
        return str(json.loads(body)["message"])
    except ValueError, KeyError, TypeError:
        return " ".join(body.decode(errors="replace").split())[:200]
