"""Sends log lines in batches over HTTP from a bounded queue, and interprets the responses of the target.

Logging never waits for the target. When the target does not answer, the sender tries again after growing pauses; it
counts the lines dropped meanwhile and logs their number later. Lines that the target refuses for good are counted,
logged and left out, so that they hold up nothing. Lines of httpx and of this module are not sent.

A target that answers 200 may still have refused some lines. Elasticsearch reports each line
(https://www.elastic.co/docs/api/doc/elasticsearch/operation/operation-bulk), OTLP only their number
(https://opentelemetry.io/docs/specs/otlp/#partial-success).
"""

import itertools
import json
import logging
import threading
import time
import uuid
from collections import deque
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any, Final
lazy from datetime import datetime

import httpx

from capabilities.config.numbers import NUMBERS
from capabilities.rules.backoff import compute_backoff_s
from node.logger.rules.lines import LogOrigin, get_process_name, serialize_log_record
from node.logger.rules.settings import LoggerConfig

logger = logging.getLogger(__name__)
IGNORED_LOGGERS: Final = ("httpx", "httpcore", __name__)
ID: Final = "_id"
# https://opentelemetry.io/docs/specs/otel/logs/data-model/#field-severitynumber
SEVERITY: Final = {"debug": 5, "info": 9, "warning": 13, "error": 17, "critical": 21}

REASON_MAX: Final = 200
ALREADY_STORED: Final = 409  # the line's id exists: an earlier attempt arrived, but its answer did not
THROTTLED: Final = 429
TRANSIENT_STATUSES: Final = frozenset({THROTTLED, 502, 503, 504})
# A full disk: the index takes no writes until there is room.
BLOCKED: Final = "cluster_block_exception"
TOO_LARGE: Final = 413
# Faults that the operator can correct: key, rights, address. The target accepts the same lines afterwards.
CORRECTABLE: Final = frozenset({401, 403, 404, 407})


@dataclass(frozen=True, slots=True)
class BatchOutcome:
    """The result of sending a batch. `again`: indices of the lines to send again. `refused`: how many lines were
    refused for good; `reason`: why the first of them was.

    `fault`: why lines have to wait. `stop`: the target accepts no more lines for now.
    """

    again: tuple[int, ...] = ()
    refused: int = 0
    reason: str = ""
    fault: str = ""
    stop: bool = False


class LogQueue(logging.Handler):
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
        if record.name.startswith(IGNORED_LOGGERS):
            return
        try:
            line = serialize_log_record(record) | {ID: next(self._names)}
        except Exception:  # noqa: BLE001 - the other handler reports a message that cannot be formatted
            return
        if len(self._lines) == self._lines.maxlen:
            self.dropped += 1
        self._lines.append(line)

    def take(self, limit: int) -> list[dict[str, Any]]:
        """Remove up to `limit` of the oldest lines and return them."""
        lines: list[dict[str, Any]] = []
        while self._lines and len(lines) < limit:
            try:
                lines.append(self._lines.popleft())
            except IndexError:  # another thread took the last one
                break
        return lines

    def put_back(self, lines: list[dict[str, Any]]) -> None:
        """Put lines that could not be sent back into the queue, as far as there is room."""
        capacity = max(0, (self._lines.maxlen or 0) - len(self._lines))
        kept = lines[len(lines) - capacity :] if capacity < len(lines) else lines
        self.dropped += len(lines) - len(kept)
        self._lines.extendleft(reversed(kept))

    def __len__(self) -> int:
        return len(self._lines)


QUEUE = LogQueue()


class LogSender:
    """Sends the queued lines every `interval_s` from a thread of its own. `configure` changes the target at once."""

    def __init__(self, queue: LogQueue) -> None:
        self._queue = queue
        self._config = LoggerConfig()
        self._condition = threading.Condition()
        self._thread: threading.Thread | None = None
        self._refused_reported, self._refused_next = 0, 0.0

    def configure(self, config: LoggerConfig) -> None:
        """Send to another target, or to none, from now on."""
        root = logging.getLogger()
        with self._condition:
            self._config = config
            self._condition.notify_all()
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
        failures = reported = 0
        while True:
            with self._condition:
                config = self._config
                pause_s: float = config.interval_s
                if failures:
                    pause_s = compute_backoff_s(failures - 1, 1.0, NUMBERS.logger_backoff_max_s)
                # New settings end the wait, and with it the pause that the old target caused.
                if self._condition.wait(pause_s):
                    failures = 0
                    continue
            if not config.target or not len(self._queue):
                continue
            problem = self._send(config)
            self._queue.fault = problem
            self._report_refused(config)
            if problem:
                if not failures:
                    logger.warning("log lines cannot be sent to %s: %s", config.target, problem)
                failures += 1
                continue
            failures = 0
            lost = self._queue.dropped - self._queue.refused
            if lost > reported:
                logger.warning("%d log lines were dropped before they could be sent", lost - reported)
                reported = lost

    def _report_refused(self, config: LoggerConfig) -> None:
        """Log how many lines the target refused: at once, then at most every `logger_refused_told_s`."""
        new, now = self._queue.refused - self._refused_reported, time.monotonic()
        if new and now >= self._refused_next:
            logger.warning("%s refused %d log lines: %s", config.target, new, self._queue.refusal)
            self._refused_reported, self._refused_next = (
                self._queue.refused,
                now + NUMBERS.logger_refused_told_s,
            )

    def _send(self, config: LoggerConfig) -> str:
        """Send all queued lines once. Return why some have to wait; empty when none has."""
        headers = {"Authorization": f"ApiKey {config.api_key}"} if config.api_key else {}
        batch_size, problem = NUMBERS.logger_batch_max, ""
        to_retry: list[dict[str, Any]] = []
        try:
            with httpx.Client(timeout=NUMBERS.logger_timeout_s, headers=headers, trust_env=False) as client:
                while lines := self._queue.take(batch_size):
                    try:
                        response = client.post(config.target, **build_batch_request(config, lines))
                    except BaseException:
                        self._queue.put_back(lines)
                        raise
                    batch_outcome = parse_batch_response(
                        response.status_code, response.content, len(lines), otlp=config.otlp
                    )
                    self._record_outcome(batch_outcome, len(lines))
                    problem = problem or batch_outcome.fault
                    left = [lines[index] for index in batch_outcome.again]
                    if response.status_code == TOO_LARGE:
                        batch_size = max(1, len(lines) // 2)
                        self._queue.put_back(left)
                        continue
                    to_retry += left
                    if batch_outcome.stop:
                        break
        except (httpx.HTTPError, httpx.InvalidURL, OSError) as error:
            return f"{type(error).__name__}: {error}"[:200]
        finally:
            self._queue.put_back(to_retry)
        return problem

    def _record_outcome(self, batch_outcome: BatchOutcome, lines: int) -> None:
        self._queue.sent += lines - len(batch_outcome.again) - batch_outcome.refused
        self._queue.dropped += batch_outcome.refused
        self._queue.refused += batch_outcome.refused
        self._queue.refusal = batch_outcome.reason or self._queue.refusal


SENDER = LogSender(QUEUE)


def build_batch_request(config: LoggerConfig, lines: list[dict[str, Any]]) -> dict[str, Any]:
    """Return what httpx needs to post the lines in the target's format."""
    if config.otlp:
        return {"json": build_otlp_logs_request(lines)}
    text = "".join(_format_bulk_line(dict(line)) for line in lines)
    return {"content": text.encode(), "headers": {"Content-Type": "application/x-ndjson"}}


def _format_bulk_line(line: dict[str, Any]) -> str:
    """Return a line for a bulk request of Elasticsearch. Both data streams and indices accept `create`."""
    name = {ID: line.pop(ID)} if ID in line else {}
    action = json.dumps({"create": name}, separators=(",", ":"))
    return f"{action}\n{json.dumps(line | {'@timestamp': line['time']})}\n"


def build_otlp_logs_request(lines: list[dict[str, Any]]) -> dict[str, Any]:
    """Return an ExportLogsServiceRequest in OTLP's JSON.

    https://opentelemetry.io/docs/specs/otlp/#otlphttp
    """
    resource = {"service.name": "dmsweb", "dms.process": get_process_name(), "dms.node": LogOrigin.node}
    return {
        "resourceLogs": [
            {
                "resource": {"attributes": _build_otlp_attributes(resource)},
                "scopeLogs": [
                    {"scope": {"name": "dmsweb"}, "logRecords": [_build_otlp_record(line) for line in lines]}
                ],
            }
        ]
    }


def _build_otlp_record(line: dict[str, Any]) -> dict[str, Any]:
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
        "attributes": _build_otlp_attributes(rest),
    }


def _build_otlp_attributes(fields: Mapping[str, object]) -> list[dict[str, Any]]:
    return [{"key": name, "value": {"stringValue": str(value)}} for name, value in fields.items()]


def parse_batch_response(status: int, content: bytes, count: int, *, otlp: bool) -> BatchOutcome:
    """Return the result of a batch of `count` lines from the status and body of the answer."""
    status_text = f"it answered {status}"
    if 200 <= status < 300:
        return _parse_otlp_response(content, count) if otlp else _parse_elasticsearch_response(content, count)
    if status in {408, THROTTLED} or status >= 500 or status in CORRECTABLE:
        return BatchOutcome(again=tuple(range(count)), fault=status_text, stop=True)
    if status == TOO_LARGE and count > 1:
        return BatchOutcome(again=tuple(range(count)))
    return BatchOutcome(
        refused=count, reason=_truncate(f"{status_text} {_extract_error_text(content)}"), fault=status_text
    )


def _parse_elasticsearch_response(content: bytes, count: int) -> BatchOutcome:
    """Read Elasticsearch's answer, which has an item for each line."""
    try:
        response = json.loads(content)
        if not response.get("errors"):
            # An answer without `items` is not from Elasticsearch, whatever its status.
            return (
                BatchOutcome()
                if "items" in response or "errors" in response
                else _build_wrong_target_outcome(count)
            )
        results = [next(iter(item.values())) for item in response["items"]]
        states = [(int(result["status"]), result.get("error")) for result in results]
    except ValueError, KeyError, TypeError, AttributeError, StopIteration:
        return _build_wrong_target_outcome(count)
    if len(states) != count:
        return _build_wrong_target_outcome(count)
    again, refused, problem = [], [], ""
    for index, (status, error) in enumerate(states):
        if status < 300 or status == ALREADY_STORED:
            continue
        if status in TRANSIENT_STATUSES or _get_error_type(error) == BLOCKED:
            again.append(index)
            problem = problem or _truncate(f"it answered {status} for a line: {_describe_error(error)}")
        else:
            refused.append(_describe_error(error) or f"status {status}")
    return BatchOutcome(
        again=tuple(again),
        refused=len(refused),
        reason=_truncate(refused[0]) if refused else "",
        fault=problem,
        stop=any(status == THROTTLED for status, _ in states),
    )


def _parse_otlp_response(content: bytes, count: int) -> BatchOutcome:
    """Read an ExportLogsServiceResponse. Lines that it rejects must not be sent again."""
    try:
        partial = json.loads(content or b"{}").get("partialSuccess") or {}
        rejected = min(count, max(0, int(partial.get("rejectedLogRecords") or 0)))
        reason = str(partial.get("errorMessage") or "")
    except ValueError, TypeError, AttributeError:
        return BatchOutcome()  # some collectors answer in a form of their own
    return BatchOutcome(refused=rejected, reason=_truncate(reason or "it gave no reason") if rejected else "")


def _build_wrong_target_outcome(count: int) -> BatchOutcome:
    problem = "it answered 200, but not like Elasticsearch: check the address"
    return BatchOutcome(again=tuple(range(count)), fault=problem, stop=True)


def _get_error_type(error: Any) -> str:
    return str(error.get("type", "")) if isinstance(error, dict) else ""


def _describe_error(error: Any) -> str:
    """Return the text of an error, with its cause."""
    if not isinstance(error, dict):
        return str(error or "")
    cause = error.get("caused_by")
    more = f" ({cause['reason']})" if isinstance(cause, dict) and cause.get("reason") else ""
    return f"{_get_error_type(error)}: {error.get('reason', '')}{more}"


def _extract_error_text(content: bytes) -> str:
    """Return the error text of an answer that refuses the whole batch."""
    try:
        error = json.loads(content)["error"]
    except ValueError, KeyError, TypeError:
        return ""
    return _describe_error(error)


def _truncate(text: str) -> str:
    text = " ".join(text.split())
    return text if len(text) <= REASON_MAX else f"{text[:REASON_MAX]} ..."
