"""Decides whether an instance waits after a failed start, or its attempt ends."""

from collections.abc import Mapping
from dataclasses import dataclass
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
    Cause.GPU_UNUSABLE: Persistence.PERMANENT,
    # The execution was stopped or removed during its start.
    Cause.STOPPED: Persistence.PERMANENT,
    Cause.GONE: Persistence.PERMANENT,
}
# A transient fault with one of these causes comes from the machine itself, and may be gone within seconds.
MACHINE_CAUSES: Final = frozenset({Cause.START_FAILED, Cause.IMAGE_MISSING, Cause.CONFINEMENT})
# A start that ends with one of these may succeed on another machine. Only trying shows whose fault it is.
START_CAUSES: Final = MACHINE_CAUSES | {
    Cause.IMAGE_UNAUTHORIZED,
    Cause.REGISTRY_UNREACHABLE,
    Cause.ENGINE_UNREACHABLE,
    Cause.BUILD_FAILED,
    Cause.INSTALL_FAILED,
    Cause.DISK_LIMIT,
    Cause.GPU_UNUSABLE,
}
# A job that so many machines could not start is at fault itself.
START_MACHINES_MAX: Final = 5
FIRST_PAUSE_S: Final = 0.5
FIRST_START_TRIES: Final = 5
# For work that has run before. It is a time, because each sweep of the node cuts the pauses short.
ENGINE_FAULT_PATIENCE_S: Final = 600.0


@dataclass(frozen=True, slots=True)
class StartFault:
    """The error of a start. `is_engine_fault`: the engine has failed, and nothing shows that the workload is why."""

    cause: Cause
    is_flagged_transient: bool = False
    is_engine_fault: bool = False

    @property
    def is_transient(self) -> bool:
        """Whether the same start can succeed later."""
        persistence = START_FAULTS.get(self.cause, Persistence.PERMANENT)
        return persistence is Persistence.TRANSIENT or (
            persistence is Persistence.VARIES and self.is_flagged_transient
        )


def is_waited_out(fault: StartFault, *, has_run: bool) -> bool:
    """Say whether a start is repeated for as long as the fault lasts, without using up a restart.

    Work that has run before outlasts every known transient fault, because nobody may be there to start it again. A
    first start waits only for its engine and for space in its cache, so that its owner soon learns of a fault, and a
    bad update is rolled back.
    """
    if fault.cause in (Cause.ENGINE_UNREACHABLE, Cause.CACHE_FULL):
        return fault.is_transient
    return has_run and fault.is_transient and not fault.is_engine_fault


def choose_retry_pause_s(
    fault: StartFault, *, has_run: bool, failed_tries: int, failing_s: float
) -> float | None:
    """Return the time until the next try after a fault that is not waited out, or None if the attempt ends.

    The tries are limited, because an unknown error of the engine may still be due to the workload.
    """
    if not (fault.is_engine_fault or (fault.is_transient and fault.cause in MACHINE_CAUSES)):
        return None
    if failed_tries >= FIRST_START_TRIES and (not has_run or failing_s >= ENGINE_FAULT_PATIENCE_S):
        return None
    return FIRST_PAUSE_S * 2.0 ** (min(failed_tries, FIRST_START_TRIES) - 1)
