"""The response of a log target to a batch: accepted, to be sent again, or refused for good.

A target that answers 200 may still have refused some lines. Elasticsearch reports each line
(https://www.elastic.co/docs/api/doc/elasticsearch/operation/operation-bulk), OTLP only their number
(https://opentelemetry.io/docs/specs/otlp/#partial-success).
"""

import json
from dataclasses import dataclass
from typing import Any, Final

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
