"""The sender of log lines: a bounded queue that drops the oldest, and batches over HTTP.

Logging never waits for the target. When the target does not answer, the sender tries again after growing pauses; it
counts the lines dropped meanwhile and logs their number later. Lines that the target refuses for good are counted,
logged and left out, so that they hold up nothing. Lines of httpx and of this module are not sent.
"""

from __future__ import annotations

import itertools
import json
import logging
import threading
import time
import uuid
from collections import deque
from collections.abc import Mapping
from typing import Any, Final

import httpx

from capabilities.config.numbers import NUMBERS
from node.logger.rules.lines import Writer, document, process_name
from node.logger.rules.responses import TOO_LARGE, Outcome, outcome
from node.logger.rules.settings import LoggerConfig

logger = logging.getLogger(__name__)
OWN: Final = ("httpx", "httpcore", __name__)
ID: Final = "_id"
# https://opentelemetry.io/docs/specs/otel/logs/data-model/#field-severitynumber
SEVERITY: Final = {"debug": 5, "info": 9, "warning": 13, "error": 17, "critical": 21}


class Queue(logging.Handler):
    """Keeps the newest lines for the sender and counts those that it drops."""

    def __init__(self) -> None:
        super().__init__()
        self._lines: deque[dict[str, Any]] = deque(maxlen=NUMBERS.logger_queue_max)
        self.dropped = 0
        self.refused = 0
        self.sent = 0
        self.fault = ""
        self.refusal = ""
        # A line keeps its id over all attempts, so that the target does not store it twice.
        self._names = (f"{uuid.uuid4().hex}-{number}" for number in itertools.count())

    def emit(self, record: logging.LogRecord) -> None:
        """Queue a line. This never raises and never waits."""
        if record.name.startswith(OWN):
            return
        try:
            line = document(record) | {ID: next(self._names)}
        except Exception:  # noqa: BLE001 - the other handler reports a message that cannot be formatted
            return
        if len(self._lines) == self._lines.maxlen:
            self.dropped += 1
        self._lines.append(line)

    def take(self, most: int) -> list[dict[str, Any]]:
        """Remove up to `most` of the oldest lines and return them."""
        found: list[dict[str, Any]] = []
        while self._lines and len(found) < most:
            try:
                found.append(self._lines.popleft())
            except IndexError:  # another thread took the last one
                break
        return found

    def put_back(self, lines: list[dict[str, Any]]) -> None:
        """Put lines that could not be sent back into the queue, as far as there is room."""
        room = max(0, (self._lines.maxlen or 0) - len(self._lines))
        kept = lines[len(lines) - room :] if room < len(lines) else lines
        self.dropped += len(lines) - len(kept)
        self._lines.extendleft(reversed(kept))

    def __len__(self) -> int:
        return len(self._lines)


QUEUE = Queue()


class Sender:
    """Sends the queued lines every `interval_s` from a thread of its own. `configure` changes the target at once."""

    def __init__(self, queue: Queue) -> None:
        self._queue = queue
        self._config = LoggerConfig()
        self._wake = threading.Condition()
        self._thread: threading.Thread | None = None
        self._refused_told, self._refused_next = 0, 0.0

    def configure(self, config: LoggerConfig) -> None:
        """Send to another target, or to none, from now on."""
        root = logging.getLogger()
        with self._wake:
            self._config = config
            self._wake.notify_all()
            if not config.target:
                root.removeHandler(self._queue)
                self._queue.take(NUMBERS.logger_queue_max)
                return
            if self._queue not in root.handlers:
                root.addHandler(self._queue)
            if self._thread is None:
                self._thread = threading.Thread(target=self._run, name="log-sender", daemon=True)
                self._thread.start()

    def _run(self) -> None:
        pause = 0.0
        told = 0
        while True:
            with self._wake:
                config = self._config
                # New settings end the wait, and with it the pause that the old target caused.
                if self._wake.wait(pause or config.interval_s):
                    pause = 0.0
                    continue
            if not config.target or not len(self._queue):
                continue
            fault = self._send(config)
            self._queue.fault = fault
            self._tell_refused(config)
            if fault:
                if not pause:
                    logger.warning("log lines cannot be sent to %s: %s", config.target, fault)
                pause = min(max(1.0, pause * 2), NUMBERS.logger_backoff_max_s)
                continue
            pause = 0.0
            lost = self._queue.dropped - self._queue.refused
            if lost > told:
                logger.warning("%d log lines were dropped before they could be sent", lost - told)
                told = lost

    def _tell_refused(self, config: LoggerConfig) -> None:
        """Log how many lines the target refused: at once, then at most every `logger_refused_told_s`."""
        new, now = self._queue.refused - self._refused_told, time.monotonic()
        if new and now >= self._refused_next:
            logger.warning("%s refused %d log lines: %s", config.target, new, self._queue.refusal)
            self._refused_told, self._refused_next = self._queue.refused, now + NUMBERS.logger_refused_told_s

    def _send(self, config: LoggerConfig) -> str:
        """Send all queued lines once. Return why some have to wait; empty when none has."""
        headers = {"Authorization": f"ApiKey {config.api_key}"} if config.api_key else {}
        most, fault = NUMBERS.logger_batch_max, ""
        again: list[dict[str, Any]] = []
        try:
            with httpx.Client(timeout=NUMBERS.logger_timeout_s, headers=headers, trust_env=False) as client:
                while lines := self._queue.take(most):
                    try:
                        answer = client.post(config.target, **body(config, lines))
                    except BaseException:
                        self._queue.put_back(lines)
                        raise
                    found = outcome(answer.status_code, answer.content, len(lines), otlp=config.otlp)
                    self._count(found, len(lines))
                    fault = fault or found.fault
                    left = [lines[place] for place in found.again]
                    if answer.status_code == TOO_LARGE:
                        most = max(1, len(lines) // 2)
                        self._queue.put_back(left)
                        continue
                    again += left
                    if found.stop:
                        break
        except (httpx.HTTPError, httpx.InvalidURL, OSError) as error:
            return f"{type(error).__name__}: {error}"[:200]
        finally:
            self._queue.put_back(again)
        return fault

    def _count(self, found: Outcome, lines: int) -> None:
        self._queue.sent += lines - len(found.again) - found.refused
        self._queue.dropped += found.refused
        self._queue.refused += found.refused
        self._queue.refusal = found.reason or self._queue.refusal


SENDER = Sender(QUEUE)


def body(config: LoggerConfig, lines: list[dict[str, Any]]) -> dict[str, Any]:
    """Return what httpx needs to post the lines in the target's format."""
    if config.otlp:
        return {"json": otlp(lines)}
    text = "".join(_bulk(dict(line)) for line in lines)
    return {"content": text.encode(), "headers": {"Content-Type": "application/x-ndjson"}}


def _bulk(line: dict[str, Any]) -> str:
    """Return a line for a bulk request of Elasticsearch. Both data streams and indices accept `create`."""
    name = {ID: line.pop(ID)} if ID in line else {}
    action = json.dumps({"create": name}, separators=(",", ":"))
    return f"{action}\n{json.dumps(line | {'@timestamp': line['time']})}\n"


def otlp(lines: list[dict[str, Any]]) -> dict[str, Any]:
    """Return an ExportLogsServiceRequest in OTLP's JSON.

    https://opentelemetry.io/docs/specs/otlp/#otlphttp
    """
    resource = {"service.name": "dmsweb", "dms.process": process_name(), "dms.node": Writer.node}
    return {
        "resourceLogs": [
            {
                "resource": {"attributes": _attributes(resource)},
                "scopeLogs": [{"scope": {"name": "dmsweb"}, "logRecords": [_record(line) for line in lines]}],
            }
        ]
    }


def _record(line: dict[str, Any]) -> dict[str, Any]:
    from datetime import datetime

    moment = datetime.fromisoformat(line["time"])
    rest = {
        name: value
        for name, value in line.items()
        if name not in {"time", "level", "message", "process", "node", "trace", ID} and value is not None
    }
    trace = {"traceId": line["trace"]} if "trace" in line else {}
    return trace | {
        "timeUnixNano": str(int(moment.timestamp() * 1_000) * 1_000_000),
        "observedTimeUnixNano": str(time.time_ns()),
        "severityNumber": SEVERITY.get(line["level"], 9),
        "severityText": line["level"].upper(),
        "body": {"stringValue": line["message"]},
        "attributes": _attributes(rest),
    }


def _attributes(members: Mapping[str, object]) -> list[dict[str, Any]]:
    return [{"key": name, "value": {"stringValue": str(value)}} for name, value in members.items()]
