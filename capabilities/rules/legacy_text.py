"""The adapter for facts that earlier releases store or send only as a sentence.

The wording here is a data format: stored rows and other sites depend on it, so it must not change. New facts get a
field or a code instead.
"""

from __future__ import annotations

import re
from typing import Final

from capabilities.rules.refusal import Oversize, OversizeScope

# Failed checks in bids and refusals, without `oversize` and `shortage_cause`

_OVERSIZE_PREFIXES: Final = {
    OversizeScope.THIS_MACHINE: "this machine is too small",
    OversizeScope.ALL_MACHINES: "no machine is this large",
}


def describe_oversize(oversize: Oversize) -> str:
    """Return the hint of a failed check whose demand exceeds the hardware."""
    return f"{_OVERSIZE_PREFIXES[oversize.scope]}: {oversize.advice}"


def parse_oversize_hint(hint: str) -> Oversize | None:
    """Return the facts in a sentence of `describe_oversize`, or None for any other hint."""
    prefix, _, advice = hint.partition(": ")
    return next(
        (Oversize(scope, advice) for scope, known in _OVERSIZE_PREFIXES.items() if known == prefix), None
    )


def append_shortage_cause(message: str, cause: str) -> str:
    """Add to the message of a shortage who or what holds the missing capacity."""
    return f"{message}; {cause}"


def parse_shortage_causes(message: str) -> str:
    """Return what `append_shortage_cause` has added to a message, or an empty string."""
    return message.partition("; ")[2]


# BidRequest.unanswered without `late_sites`

BID_LATE: Final = "it has not answered in time"
BID_NOT_REQUESTED: Final = "this site was too busy to ask it in time"


def is_bid_timeout(reason: str) -> bool:
    """Return whether a site's bid is missing only because the round ended too early."""
    return reason.startswith((BID_LATE, BID_NOT_REQUESTED))


# Allocation.desired_reason

STOPPED_FOR_SLEEP: Final = "the deployment sleeps"
STOPPED_FOR_SHUTDOWN: Final = "the deployment is shut down"
_STOP_REASON_MAX: Final = 120


def was_stopped_by_pause(stop_reason: str, *, sleeping: bool, failure: str) -> bool:
    """Return whether an allocation stopped with its paused deployment, and not on its own before that."""
    if sleeping:
        return stop_reason == STOPPED_FOR_SLEEP
    return stop_reason in {STOPPED_FOR_SLEEP, STOPPED_FOR_SHUTDOWN, failure[:_STOP_REASON_MAX]}


# Array.reason


def is_storing_tasks(reason: str) -> bool:
    """Return whether a reason without a code says that an array does not have all its tasks yet."""
    return reason == "its tasks are being stored"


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


# Allocation.detail without `had_oom_kill`

KILLED_PROCESS_SUFFIX: Final = "; one of its processes was killed for memory before"


def mentions_killed_process(detail: str) -> bool:
    """Return whether the detail of an exit code says that the kernel had killed another process for memory."""
    return detail.endswith(KILLED_PROCESS_SUFFIX)


# Results: `left_out` without `omissions`, in stored events and in messages between sites.

ABSENT_RESULT_PREFIX: Final = "there is no "
_RETAINED_PATH: Final = re.compile(r"cp can still fetch all of (.+) from where it ran", re.DOTALL)


def describe_retained_path(path: str) -> str:
    """Return the omission for a path that is complete only on the node where the allocation ran."""
    return f"cp can still fetch all of {path} from where it ran"


def parse_retained_path(omission: str) -> str | None:
    """Return the path in a sentence of `describe_retained_path`, or None for any other omission."""
    match = _RETAINED_PATH.fullmatch(omission)
    return match[1] if match else None


def is_absent_result(omission: str) -> bool:
    """Return whether an omission says that the workload has written nothing at a path."""
    return omission.startswith(ABSENT_RESULT_PREFIX)


def mentions_result_path(omission: str, path: str) -> bool:
    """Return whether an omission is about the result at `path`."""
    return f" {path} " in omission


# Allocation.progress without a `progress_kind`: only the text tells a build or an obstacle from other steps.

BUILD_PROGRESS_PREFIX: Final = "building its image"


def is_building_image(progress: str) -> bool:
    """Return whether the progress of an allocation says that its image is being built."""
    return progress.startswith(BUILD_PROGRESS_PREFIX)


BLOCKED_PROGRESS_PREFIX: Final = "waits: "


def is_start_blocked(progress: str) -> bool:
    """Return whether the progress of an allocation names an obstacle that more time alone may not remove."""
    return progress.startswith(BLOCKED_PROGRESS_PREFIX)


# Audit log: the start and the end of an exec session have the same path, and sealed entries cannot be rewritten.

SESSION_END_PREFIX: Final = "ended: "


def is_session_end(reason: str) -> bool:
    """Return whether the reason of an audit entry records the end of an exec session."""
    return reason.startswith(SESSION_END_PREFIX)


# Volume sync: sites send the code `not_found` both for a missing folder and for a file in its place.


def is_not_a_folder_error(message: str) -> bool:
    """Return whether a `not_found` error says that the path, or one of its parents, is not a folder."""
    return message.endswith("is no folder")
