"""Decides whether an instance waits after a failed start, or its attempt ends."""

from __future__ import annotations

from collections.abc import Mapping
from enum import Enum, auto
from typing import Final

from deployments.rules.failures import Cause


class Persistence(Enum):
    """Whether the same start can succeed later, without a change to the deployment."""

    TRANSIENT = auto()
    PERMANENT = auto()
    VARIES = auto()  # the error says it, in its `transient` flag


START_FAULTS: Final[Mapping[Cause, Persistence]] = {
    Cause.REGISTRY_UNREACHABLE: Persistence.TRANSIENT,
    Cause.CACHE_FULL: Persistence.TRANSIENT,
    Cause.ENGINE_UNREACHABLE: Persistence.VARIES,  # it is restarting, or it is not installed
    Cause.START_FAILED: Persistence.VARIES,  # a port is in use, or the command does not exist
    Cause.IMAGE_MISSING: Persistence.VARIES,  # it was pruned during the start, or its name is wrong
    Cause.CONFINEMENT: Persistence.VARIES,  # the engine did not answer the check, or an option is forbidden
    Cause.INSTALL_FAILED: Persistence.VARIES,  # the index is away, or a package does not exist
    Cause.IMAGE_UNAUTHORIZED: Persistence.PERMANENT,
    Cause.BUILD_FAILED: Persistence.PERMANENT,
    Cause.RESULTS_INCOMPLETE: Persistence.PERMANENT,
    # A hook has failed. The restart policy decides, as if the program itself had.
    Cause.EXIT_CODE: Persistence.PERMANENT,
    Cause.OOM_KILLED: Persistence.PERMANENT,
    Cause.DISK_LIMIT: Persistence.PERMANENT,
    # The attempt ends, so that the engine can give the instance another card, or wait for this one.
    Cause.GPU_FAILED: Persistence.PERMANENT,
    # The execution was stopped or removed during its start.
    Cause.STOPPED: Persistence.PERMANENT,
    Cause.GONE: Persistence.PERMANENT,
}


def should_retry_start(cause: Cause, *, is_flagged_transient: bool, has_run: bool) -> bool:
    """Return whether a failed start is repeated, without using up a restart.

    Work that has run before outlasts every transient fault, because nobody may be there to start it again. A first
    start waits only for its engine and for space in its cache, so that its owner learns of a fault at once, and a bad
    update is rolled back.
    """
    persistence = START_FAULTS.get(cause, Persistence.PERMANENT)
    is_transient = persistence is Persistence.TRANSIENT or (
        persistence is Persistence.VARIES and is_flagged_transient
    )
    return is_transient and (has_run or cause in (Cause.ENGINE_UNREACHABLE, Cause.CACHE_FULL))
