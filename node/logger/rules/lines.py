"""Log records as lines, JSON or text, without secrets.

Servers and libraries log requested addresses, and whole headers at level debug. So secrets are removed where a line
is written, not where it is made.
"""

import json
import logging
import math
import os
import re
from datetime import UTC, datetime
from typing import Any, Final

from capabilities.audit.rules import CREDENTIALS
from capabilities.rules.full_disk import find_disk_full_refusal
from node.logger.rules.context import get_log_ids

HIDDEN: Final = "(hidden)"
# Addresses whose last part is the secret. A test compares them with the site's routes.
SECRET_PATHS: Final = (
    "/login/link/",
    "/invited/",
    "/hooks/",
    "/account/password/reset/key/",
    "/account/email/confirm/",
    "/ws/exec/",
    "/ws/site/exec/",
    "/ws/port/",
)
_SENSITIVE_NAMES: Final = (
    r"(?:access_token|refresh_token|id_token|token|ticket|secret|client_secret|password|passphrase|api_?key"
    r"|code|code_verifier|assertion)"
)
_RULES: Final = (
    (re.compile(rf"({'|'.join(SECRET_PATHS)})[^\s/\"'?#]+"), rf"\1{HIDDEN}"),
    (CREDENTIALS, rf"\1:{HIDDEN}@"),
    # ?token=..&code=..
    (re.compile(rf"([?&;]{_SENSITIVE_NAMES}=)[^\s&;\"']+", re.IGNORECASE), rf"\1{HIDDEN}"),
    # {'access_token': '..'}
    (
        re.compile(rf"""(["']{_SENSITIVE_NAMES}["']\s*:\s*b?)(["'])(?:(?!\2).)+\2""", re.IGNORECASE),
        rf"\1\2{HIDDEN}\2",
    ),
    # authorization: Bearer .. and (b'set-cookie', b'..')
    (
        re.compile(
            r"(\b(?:authorization|cookie|x-dms-token|x-registry-auth|x-csrftoken)\b[\"']?\s*[:,]\s*b?[\"']?)[^\"'\r\n]+",
            re.IGNORECASE,
        ),
        rf"\1{HIDDEN}",
    ),
    (re.compile(r"\b(Bearer|ApiKey|Basic) [A-Za-z0-9+/=._~-]{12,}"), rf"\1 {HIDDEN}"),
)


def redact_credentials(text: str) -> str:
    """Return `text` with its credentials replaced."""
    for pattern, replacement in _RULES:
        text = pattern.sub(replacement, text)
    return text


MESSAGE_MAX: Final = 16_384
# The attributes of every log record. Any other one was given as `extra`.
STANDARD_ATTRIBUTES: Final = frozenset(vars(logging.makeLogRecord({}))) | {
    "message",
    "asctime",
    "taskName",
    "color_message",  # uvicorn's coloured copy of the message
}
# With this extra of this logger, Celery repeats the message and the traceback of a failed task.
REPEATED: Final = ("celery.app.trace", "data")


class LogOrigin:
    """The node that this process works for, once it is known."""

    node = ""


def get_process_name() -> str:
    """Return the name of this process in the process table."""
    return os.environ.get("DMS_PROCESS", "cli")


def serialize_log_record(record: logging.LogRecord) -> dict[str, Any]:
    """Return the members of a line: time, level, logger, message, process, node, ids, what was given as `extra`,
    exception."""
    line: dict[str, Any] = {
        "time": datetime.fromtimestamp(record.created, UTC).isoformat(timespec="milliseconds"),
        "level": record.levelname.lower(),
        "logger": record.name,
        "message": _redact_and_truncate(record.getMessage()),
        "process": get_process_name(),
    }
    if LogOrigin.node:
        line["node"] = LogOrigin.node
    line |= get_log_ids()
    for name, value in vars(record).items():
        if (record.name, name) == REPEATED:
            continue
        if name not in STANDARD_ATTRIBUTES and name not in line and not name.startswith("_"):
            line[name] = (
                redact_credentials(str(value))
                if isinstance(value, str) or not _is_json_scalar(value)
                else value
            )
    if record.exc_info and (full := find_disk_full_refusal(record.exc_info[1])):
        line["message"] = f"{line['message']}: {full.detail}. {full.hint}"
    elif record.exc_info and record.exc_info[0] is not None:
        line["exception"] = _redact_and_truncate(logging.Formatter().formatException(record.exc_info))
    return line


def _is_json_scalar(value: object) -> bool:
    """Say whether JSON can hold the value. It cannot hold NaN and infinity: a server would refuse the whole batch."""
    return (
        value is None or isinstance(value, int | str) or (isinstance(value, float) and math.isfinite(value))
    )


def _redact_and_truncate(text: str) -> str:
    """Return the text without secrets, cut to `MESSAGE_MAX` characters. The rest is not searched for secrets."""
    length, text = len(text), redact_credentials(text[: 2 * MESSAGE_MAX])
    return text if length <= MESSAGE_MAX else f"{text[:MESSAGE_MAX]} ... ({length} characters)"


class JsonLines(logging.Formatter):
    """Formats a record as one line with one JSON object, whatever the message holds."""

    def format(self, record: logging.LogRecord) -> str:
        return json.dumps(serialize_log_record(record), ensure_ascii=False, default=str)


class TextLines(logging.Formatter):
    """Formats a record for a terminal: time, level, logger, message, and the ids at the end."""

    def __init__(self) -> None:
        super().__init__("%(asctime)s %(levelname)s %(name)s %(message)s")

    def formatMessage(self, record: logging.LogRecord) -> str:  # noqa: N802 - the name of logging's hook
        """Return the first line, with the ids."""
        ids = " ".join(f"{name}={value[:16]}" for name, value in get_log_ids().items())
        text = super().formatMessage(record)
        return f"{text} [{ids}]" if ids else text

    def format(self, record: logging.LogRecord) -> str:
        """Return all lines, those of an exception included, without secrets."""
        return redact_credentials(super().format(record))


def extract_log_message(line: str) -> str:
    """Return a line as people read it: of a JSON line, the message and the last line of its exception."""
    if not line.startswith("{"):
        return line
    try:
        fields = json.loads(line)
        message, trace = str(fields["message"]), str(fields.get("exception", "")).strip().splitlines()
    except ValueError, KeyError, TypeError:
        return line
    return f"{message}: {trace[-1]}" if trace else message
