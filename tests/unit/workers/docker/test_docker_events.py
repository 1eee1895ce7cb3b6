"""Ends that an engine reports: once in each subscription, and again by the engine that follows it."""

import io
import json
import threading
from contextlib import AbstractContextManager, nullcontext
from typing import Any, cast

import requests
from urllib3 import HTTPResponse

from workers.docker.engine import Engine
from workers.docker.events import watch_exits


class Restarting:
    """An engine that restarts after each event stream: what it reports on each."""

    def __init__(self, *streams: list[str]) -> None:
        self.streams = list(streams)

    def translate_errors(self, action: str) -> AbstractContextManager[None]:
        return nullcontext()

    def open_stream(self, method: str, path: str, **_: Any) -> requests.Response:
        lines = [{"Actor": {"Attributes": {"dms.execution": name}}} for name in self.streams.pop(0)]
        body = "".join(json.dumps(line) + "\n" for line in lines).encode()
        response = requests.Response()
        response.raw = HTTPResponse(io.BytesIO(body), preload_content=False)
        return response


def test_next_engine_client_reports_exits_the_previous_one_could_not_classify() -> None:
    stop, told = threading.Event(), list[str]()
    listed = iter([["early"], ["early", "late"]])

    def ended(execution_id: str) -> None:
        told.append(execution_id)
        if told.count("late") == 2:
            stop.set()

    engine = Restarting(["early", "late"], [])
    watch_exits(cast("Engine", engine), "did:key:node", ended, stop, list_ended=lambda: next(listed))
    assert told == ["early", "late", "early", "late"]
