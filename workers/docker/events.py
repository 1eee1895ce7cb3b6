"""Watches the engine's events for executions that end."""

import json
import threading
import time
from collections.abc import Callable, Iterable, Mapping
from contextlib import closing

from capabilities.config.numbers import NUMBERS
from capabilities.rules.backoff import compute_backoff_s
from workers.docker.engine import Engine
from workers.docker.streams import CONNECTION_ERRORS, iter_json_lines, stream_response_items
from workers.executors.base import EXECUTOR, LABEL, ExecutorError

OVERLAP_S = 2
FIRST_PAUSE_S = 0.2
POLL_S = 1.0  # between two looks whether to stop; ends are reported at once


def watch_exits(
    engine: Engine,
    node_did: str,
    ended: Callable[[str], None],
    stop: threading.Event,
    *,
    list_ended: Callable[[], Iterable[str]],
    executor: str = "docker",
    get_execution_id: Callable[[Mapping[str, str]], str] = lambda attributes: attributes.get(
        f"{LABEL}.execution", ""
    ),
) -> None:
    """Call `ended(execution_id)` for each execution of this node and `executor` that ends, until `stop`.

    1. Subscribe from a moment in the past on, because the engine answers before it collects events.
    2. Report the executions that `list_ended` lists: they ended before the subscription.
    3. Report the ends among the events. When the stream breaks, begin again after a growing pause.

    Each end is reported once in each subscription. An engine that shuts down reports the ends of its containers, but
    then no longer says why they ended; only the report by the next engine can be handled.
    """
    reported: set[str] = set()
    retries = 0

    def report(execution_id: str) -> None:
        if execution_id and execution_id not in reported:
            reported.add(execution_id)
            ended(execution_id)

    while not stop.is_set():
        try:
            params = {
                "since": str(int(time.time()) - OVERLAP_S),
                "filters": json.dumps(
                    {"type": ["container"], "event": ["die"], "label": [f"{LABEL}.node={node_did}"]}
                ),
            }
            with engine.translate_errors("watching the engine"):
                response = engine.open_stream("GET", "/events", params=params)
            reported.clear()
            for execution_id in list_ended():
                report(execution_id)
            retries = 0
            for event in stream_response_items(
                response, iter_json_lines(response), stop.is_set, poll_s=POLL_S
            ):
                attributes = (event.get("Actor") or {}).get("Attributes") or {}
                if attributes.get(EXECUTOR, "docker") == executor:
                    report(get_execution_id(attributes))
        except (ExecutorError, *CONNECTION_ERRORS):
            # The loop connects again, and availability() reports the absence of the engine.
            pass
        stop.wait(compute_backoff_s(retries, FIRST_PAUSE_S, NUMBERS.docker_reconnect_max_s))
        retries += 1


def has_oom_event(engine: Engine, container: str, *, since_s: float, until_s: float) -> bool:
    """Say whether the engine reported an out-of-memory kill in the container between two times (Unix seconds).

    On some kernels the engine handles the exit before the out-of-memory message, and the container's flag stays false.
    """
    params = {
        "since": str(int(since_s)),
        "until": str(int(until_s) + 1),
        "filters": json.dumps({"type": ["container"], "event": ["oom"], "container": [container]}),
    }
    with engine.translate_errors("reading the engine's events"):
        response = engine.open_stream(
            "GET", "/events", params=params, read_timeout_s=NUMBERS.docker_timeout_s
        )
        with closing(response):
            return any(True for _ in iter_json_lines(response))
