"""The sentences that are a data format: stored rows, stored logs and other sites have these facts in no other form.

Their wording must not change. New facts get a field or a code instead.
"""

from typing import Final

# Allocation.desired_reason

STOPPED_FOR_SLEEP: Final = "the deployment sleeps"
STOPPED_FOR_SHUTDOWN: Final = "the deployment is shut down"
_STOP_REASON_MAX: Final = 120


def was_stopped_by_pause(stop_reason: str, *, sleeping: bool, failure: str) -> bool:
    """Return whether an allocation stopped with its paused deployment, and not on its own before that."""
    if sleeping:
        return stop_reason == STOPPED_FOR_SLEEP
    return stop_reason in {STOPPED_FOR_SLEEP, STOPPED_FOR_SHUTDOWN, failure[:_STOP_REASON_MAX]}


# Version.source

COMPOSE_HEADER: Final = "# Translated from a compose file"


def is_translated_from_compose(source: str) -> bool:
    """Return whether the text of an ensemble was generated from a compose file."""
    return source.startswith(COMPOSE_HEADER)


# Notices in logs

_LOST_LINES_MARKER: Final = b" not kept: "
_BROKEN_LOG_MARKER: Final = b"... the log ends here: "
_GAP_MARKERS: Final = (b" skipped: ", _LOST_LINES_MARKER, _BROKEN_LOG_MARKER)
_UNAVAILABLE_MARKERS: Final = (
    _BROKEN_LOG_MARKER,
    b"... the log cannot be read now: ",
    b": trying again\n",
    b": this is the part that was stored here before\n",
)


def is_lost_lines_notice(text: bytes) -> bool:
    """Return whether a notice is about lines that are no longer stored. Such a notice is the first line of a log."""
    return _LOST_LINES_MARKER in text


def is_gap_notice(text: bytes) -> bool:
    """Return whether a notice says that a part of the log is missing."""
    return any(marker in text for marker in _GAP_MARKERS)


def is_unavailable_log_notice(text: bytes) -> bool:
    """Return whether a notice says that the site cannot get at the rest of the log now. A later request may."""
    return any(marker in text for marker in _UNAVAILABLE_MARKERS)


# Audit log: the start and the end of an exec session have the same path, and sealed entries cannot be rewritten.

SESSION_END_PREFIX: Final = "ended: "


def is_session_end(reason: str) -> bool:
    """Return whether the reason of an audit entry records the end of an exec session."""
    return reason.startswith(SESSION_END_PREFIX)


# Volume sync: sites send the code `not_found` both for a missing folder and for a file in its place.


def is_not_a_folder_error(message: str) -> bool:
    """Return whether a `not_found` error says that the path, or one of its parents, is not a folder."""
    return message.endswith("is no folder")
