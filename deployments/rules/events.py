"""The kinds of lines on a deployment's timeline."""

from __future__ import annotations

from enum import StrEnum

# The longest text that a report of another site may have.
TEXT_MAX = 4_000


class EventKind(StrEnum):
    """The subject of a line on the timeline. Programs filter by these values."""

    STATUS = "status"
    NOTICE = "notice"
    BID = "bid"
    COMMIT = "commit"
    QUEUE = "queue"
    ALLOCATION = "allocation"
    PROGRESS = "progress"
    HEALTH = "health"
    RECOVERY = "recovery"
    EXEC = "exec"
    RESULTS = "results"
    PUBLISH = "publish"
    UPDATE = "update"
    SHUTDOWN = "shutdown"
    START = "start"  # somebody started an ended deployment again
