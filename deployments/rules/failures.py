"""Explains the failure of an allocation in one line with numbers and a hint."""

import math
from collections.abc import Mapping
from enum import StrEnum
from typing import TYPE_CHECKING, Final

from capabilities.rules.product import DMS
from capabilities.rules.refusal import Oversize, OversizeScope
from deployments.ensemble.choices import LIMIT
from deployments.rules.limit_hints import (
    DISK,
    NO_SERIES,
    RAM,
    SINGLE_TASK,
    TIME,
    Series,
    describe_raising,
    format_start_command,
    suggest_duration,
    suggest_size,
)
from deployments.rules.reasons import ReasonLine, fill_reason_fields
from deployments.scripts.frameworks import GPU_CHECK_VARIABLE
from node.machines.rules.quantities import format_byte_size
from node.machines.rules.resources import Resources
from node.pages.rules.formats import format_time_span

if TYPE_CHECKING:
    # `show` loads this module, and would start slowly with the parser of ensembles.
    from deployments.ensemble.model import ResourceSpec


class Cause(StrEnum):
    """The named reason for an end; stored in `Allocation.reason`."""

    COMPLETED = "completed"
    EXIT_CODE = "exit_code"
    OOM_KILLED = "oom_killed"
    KILLED = "killed"
    DISK_LIMIT = "disk_limit"
    PIDS_LIMIT = "pids_limit"
    IMAGE_MISSING = "image_missing"
    IMAGE_UNAUTHORIZED = "image_unauthorized"
    REGISTRY_UNREACHABLE = "registry_unreachable"
    BUILD_FAILED = "build_failed"
    INSTALL_FAILED = "install_failed"  # uv could not install its Python packages
    START_FAILED = "start_failed"
    CONFINEMENT = "confinement"
    ENGINE_UNREACHABLE = "engine_unreachable"
    ENGINE_RESTARTED = "engine_restarted"
    CUT_OFF = "cut_off"
    CACHE_FULL = "cache_full"  # its cache has to be cleared, so that it has space
    GONE = "gone"
    STOPPED = "stopped"
    UNHEALTHY = "unhealthy"
    MAX_RUNTIME = "max_runtime"
    IDLE_GPUS = "idle_gpus"
    GPU_FAILED = "gpu_failed"  # its card is faulty, so it gets another one
    GPU_UNUSABLE = "gpu_unusable"  # none of its Python packages can compute on its card
    EXITED = "exited"  # a service has exited with code 0
    DEPENDENCY_FAILED = "dependency_failed"
    NODE_LOST = "node_lost"
    AGREEMENT_ENDED = "agreement_ended"  # its site and this one no longer work with each other
    REFUSED = "refused"  # its site has no room for it, or declines it
    STOPPED_THERE = (
        "stopped_there"  # its provider has ended it, although the orchestrator did not ask for that
    )
    LEASE_OVER = "lease_over"  # its provider has given it back: its lease or the guest hours are over
    EVICTED = "evicted"  # its provider has taken the machine back, or has paused it
    SITE_OFFLINE = (
        "site_offline"  # its provider has stopped it, because its own site was offline for too long
    )
    UNCONFIRMED = "unconfirmed"  # its site or node was unreachable when it was to stop
    ABANDONED = "abandoned"  # its owner gave up waiting for its machine or its results
    RESULTS_INCOMPLETE = "results_incomplete"  # it was to continue, but not all its results could be stored


# The ends of a program that are its own fault.
CRASHES: Final = frozenset(
    {Cause.EXIT_CODE, Cause.EXITED, Cause.OOM_KILLED, Cause.DISK_LIMIT, Cause.PIDS_LIMIT, Cause.UNHEALTHY}
)
# The ends that a higher limit prevents, if a machine is large enough.
OUTGROWN: Final = frozenset({Cause.OOM_KILLED, Cause.DISK_LIMIT})
# The ends that a missing right can cause. A service that never gets ready is stopped at its deadline.
_ENDS_FOR_RIGHTS: Final = frozenset(
    {Cause.EXIT_CODE, Cause.EXITED, Cause.START_FAILED, Cause.UNHEALTHY, Cause.STOPPED}
)
LOG_HINT = f"its log may say why: {DMS} logs {{deployment}} {{subject}}"
DISK_HINT = "delete files that it does not need, or give {name} more disk (resources.disk.size)"

# For each cause: what would have been needed, and what to do.
CAUSES: Mapping[str, tuple[str, str]] = {
    Cause.EXIT_CODE: ("exit code 0", LOG_HINT),
    Cause.EXITED: (
        "a service that runs until it is stopped",
        f"make it a task if it is meant to end; {LOG_HINT}",
    ),
    Cause.OOM_KILLED: (
        "more memory than its limit",
        f"give {{name}} more memory (resources.ram.size), or make the program use less; then continue with {DMS} apply",
    ),
    Cause.DISK_LIMIT: (
        "more disk than its limit",
        f"{DISK_HINT}; then continue with {DMS} apply",
    ),
    Cause.PIDS_LIMIT: (
        "more processes than are allowed",
        "make the program start fewer processes, and continue: {start}",
    ),
    Cause.KILLED: (
        "a process that nobody kills",
        "find out who sent the signal: look at the machine's log, or ask its owner",
    ),
    Cause.UNHEALTHY: (
        "a health check that passes",
        "look at the answers of the check and at the log; a longer start period may help",
    ),
    Cause.MAX_RUNTIME: (
        "an end within its max_runtime",
        f"give {{name}} a longer max_runtime, or give it less to do; then continue with {DMS} apply",
    ),
    Cause.IDLE_GPUS: (
        "GPUs that are used",
        "ask the machine's owner for more time, or continue when it has work: {start}",
    ),
    Cause.GPU_FAILED: ("a GPU that works", f"the machine's owner can examine the card with {DMS} doctor"),
    Cause.GPU_UNUSABLE: (
        "packages that can use its GPU",
        f"change the dependencies, or ask for another GPU; -e {GPU_CHECK_VARIABLE}=off runs it as it is",
    ),
    Cause.IMAGE_MISSING: (
        "an image that exists",
        "correct the image's name and tag, or push it to the registry",
    ),
    Cause.IMAGE_UNAUTHORIZED: (
        "an image that may be pulled",
        (
            "make the image public, or log the machine's engine in to the registry; if a lent machine has the image "
            f"already, its owner can offer it with {DMS} machines allow images IMAGE"
        ),
    ),
    Cause.REGISTRY_UNREACHABLE: (
        "a registry that answers",
        "check the machine's network, or load the image on the machine beforehand",
    ),
    Cause.BUILD_FAILED: (
        "an image that can be built",
        f"correct the Dockerfile or the folder; the log has the output: {DMS} logs {{deployment}} {{subject}}",
    ),
    Cause.INSTALL_FAILED: (
        "packages that can be installed",
        "correct the project's dependencies, or choose another Python in .python-version",
    ),
    Cause.START_FAILED: (
        "a workload that can be started",
        "correct its command, image or options; the message comes from the executor",
    ),
    Cause.CONFINEMENT: (
        "options that the machine's owner allows",
        "remove the option, or ask the machine's owner to allow it",
    ),
    Cause.ENGINE_UNREACHABLE: ("an engine that answers", f"{DMS} doctor on the machine says what is missing"),
    Cause.ENGINE_RESTARTED: (
        "an engine that keeps running",
        "deploy it again, or let it restart by itself (failure_recovery)",
    ),
    Cause.CUT_OFF: (
        "a machine that reaches its site",
        "it restarts when the machine is back, or on another one (failure_recovery: redeploy)",
    ),
    Cause.CACHE_FULL: ("space beside its cache", "wait: it restarts with an empty cache"),
    Cause.REFUSED: ("a site that keeps its place free", "start it again later, or deploy it again"),
    Cause.DEPENDENCY_FAILED: ("dependencies that get ready", "fix what it depends on, and start both again"),
    Cause.NODE_LOST: (
        "a machine that keeps reporting",
        "start it again when the machine is back, or let it move by itself (failure_recovery: redeploy)",
    ),
    Cause.AGREEMENT_ENDED: ("an agreement with its machine's site", "continue on another machine: {start}"),
    Cause.STOPPED_THERE: (
        "a site that keeps it running",
        "ask the machine's owner why, or continue: {start}",
    ),
    Cause.LEASE_OVER: (
        "a site that hears from this one, and has guest hours",
        "let it move by itself (failure_recovery: redeploy), or continue: {start}",
    ),
    Cause.EVICTED: (
        "a machine that takes guests",
        f"wait for the machine, or {DMS} deployments move {{deployment}}",
    ),
    Cause.SITE_OFFLINE: (
        "a site that is back within the provider's limit and the budget",
        f"continue: {{start}}; for more time, ask the lender to raise offline_days, or use {DMS} costs budget set",
    ),
    Cause.UNCONFIRMED: (
        "a site or machine that confirms its end",
        "wait: it is stopped as soon as that answers",
    ),
    Cause.ABANDONED: (
        "a machine that answers in time",
        "wait: it continues elsewhere, and this attempt is stopped when its machine answers",
    ),
    Cause.RESULTS_INCOMPLETE: (
        "results that the machine can store",
        (
            f"download them with {DMS} deployments cp; to continue, it needs more disk on its machine; "
            f"{DMS} start {{deployment}} --no-resume starts from the beginning"
        ),
    ),
    Cause.GONE: (
        "a service that runs until it is stopped",
        "something removed it from the machine; deploy it again",
    ),
}
# For a service whose limit is above its reservation. A larger reservation would not raise that limit.
RAM_LIMIT_HINT: Final = (
    "give {name} more memory (resources.ram.limit, or mem_limit), or make the program use less; "
    f"then continue with {DMS} apply"
)
DEFAULT_EXPLANATION = ("a service that runs without failure", LOG_HINT)
# The machine caused these ends, not the workload: its engine restarted, the node was cut off from its site, or it
# needed the space of a cache.
MACHINE_CAUSES: Final[frozenset[str]] = frozenset({Cause.ENGINE_RESTARTED, Cause.CUT_OFF, Cause.CACHE_FULL})
# An instance with one of these causes may still run, so a later report of its machine counts.
UNCONFIRMED_CAUSES: Final = frozenset({Cause.UNCONFIRMED, Cause.ABANDONED})
# This site has given such an instance up, because it will not hear from its machine again.
WRITTEN_OFF: Final = (Cause.NODE_LOST, Cause.AGREEMENT_ENDED)
# Such an instance counts as failed, but people see it as stopped.
STOPPED_BY_OTHERS: Final = (Cause.STOPPED_THERE, Cause.AGREEMENT_ENDED)
ENDED_BY_PROVIDER: Final = (Cause.STOPPED_THERE, Cause.LEASE_OVER)
# A provider has ended the instance by itself, and its report says why.
GIVEN_BACK: Final = frozenset({*ENDED_BY_PROVIDER, Cause.EVICTED, Cause.SITE_OFFLINE})
# After these ends, an instance needs another place.
PLACE_LOST: Final = frozenset({*ENDED_BY_PROVIDER, *WRITTEN_OFF, Cause.EVICTED, Cause.GPU_FAILED})
CAUSE_LABELS: Mapping[str, str] = {
    Cause.OOM_KILLED: "killed for memory",
    Cause.IDLE_GPUS: "idle GPUs",
    Cause.GPU_FAILED: "faulty GPU",
    Cause.GPU_UNUSABLE: "unusable GPU",
    Cause.NODE_LOST: "machine lost",
    Cause.STOPPED_THERE: "stopped by its lender",
}


def describe_cause(cause: str, detail: str = "") -> str:
    """Return a cause in words with its detail, such as `exit code 2` or `disk limit: more than 64 MiB`."""
    label = CAUSE_LABELS.get(cause, cause.replace("_", " "))
    return detail if detail.startswith(label) else f"{label}: {detail}" if detail else label


def build_failure_reason(
    *,
    subject: str,
    peer: str,
    deployment: str,
    cause: str,
    detail: str = "",
    exit_code: int | None = None,
    resources: ResourceSpec | None = None,
    instance: str = "",
    series: Series = NO_SERIES,
    largest_offer: Resources | None = None,
) -> ReasonLine:
    """Return the failure of an allocation as a reason in which every member has a value.

    `instance` names it in the hint if `subject` may mean another instance by then.
    """
    needed, hint = CAUSES.get(cause, DEFAULT_EXPLANATION)
    names = {"deployment": deployment[:8], "subject": instance or subject, "name": subject.rpartition(".")[2]}
    hint = hint.format(**names, start=format_start_command(deployment, series))
    max_bytes = _find_max_bytes(cause, largest_offer)
    oversize = _find_oversize(cause, resources, max_bytes) if resources and cause in OUTGROWN else None
    if oversize:
        hint = oversize.advice
    elif subject == SINGLE_TASK and resources and cause in OUTGROWN:
        hint = _build_size_hint(cause, resources, deployment, series, max_bytes)
    elif (
        cause == Cause.OOM_KILLED
        and resources
        and isinstance(resources.details.get("ram", {}).get(LIMIT), int)
    ):
        hint = RAM_LIMIT_HINT.format(**names)
    if cause == Cause.OOM_KILLED and detail:
        resources = None  # the machine names the limit that it has set, which its offer may have lowered
    return fill_reason_fields(
        {
            "subject": subject,
            "peer": peer,
            "check": cause or "failed",
            "message": detail or cause or "failed",
            "needed": needed,
            "available": _describe_available(cause, exit_code, resources),
            "hint": hint,
            **(oversize.document() if oversize else {}),
        }
    )


def build_overdue_reason(
    deployment: str, message: str, limit_s: float, series: Series, *, is_single: bool
) -> ReasonLine:
    """Return the reason of a deployment that has reached its `max_runtime`. `is_single`: it has one allocation."""
    raising = f"raise its max_runtime, and use {DMS} apply"
    if is_single or series != NO_SERIES:
        raising = describe_raising(TIME, suggest_duration(limit_s), deployment, series)
    return fill_reason_fields(
        {
            "check": Cause.MAX_RUNTIME.value,
            "message": message,
            "needed": CAUSES[Cause.MAX_RUNTIME][0],
            "available": format_time_span(limit_s),
            "hint": f"{raising}; or with the same limit: {format_start_command(deployment, series)}",
        }
    )


def _find_fixed_limit(cause: str, resources: ResourceSpec) -> int | None:
    """Return the bytes of memory or disk at which a job has ended. None if it could use whatever was free."""
    part, size = ("ram", resources.ram_bytes) if cause == Cause.OOM_KILLED else ("disk", resources.disk_bytes)
    limit = resources.details.get(part, {}).get(LIMIT, size)
    return limit if isinstance(limit, int) and limit else None


def _find_max_bytes(cause: str, largest_offer: Resources | None) -> float:
    """Return the most memory or disk that a job can get; infinite if no offer is known."""
    if largest_offer is None:
        return math.inf
    return (largest_offer.ram_bytes if cause == Cause.OOM_KILLED else largest_offer.disk_bytes) or math.inf


def _find_oversize(cause: str, resources: ResourceSpec, max_bytes: float) -> Oversize | None:
    """Return the advice for a workload whose limit no machine can raise, or None."""
    limit_bytes = _find_fixed_limit(cause, resources)
    if limit_bytes is None or suggest_size(limit_bytes, max_bytes):
        return None
    resource = "memory" if cause == Cause.OOM_KILLED else "disk"
    return Oversize(
        OversizeScope.ALL_MACHINES,
        f"make the program use less {resource}, because no machine is known to offer more than "
        f"{format_byte_size(int(max_bytes))}; or get a larger offer, and then raise the limit",
    )


def _build_size_hint(
    cause: str, resources: ResourceSpec, deployment: str, series: Series, max_bytes: float
) -> str:
    """Return how a job of `run` continues after it has run out of memory or disk."""
    option = RAM if cause == Cause.OOM_KILLED else DISK
    if limit_bytes := _find_fixed_limit(cause, resources):
        return describe_raising(option, suggest_size(limit_bytes, max_bytes), deployment, series)
    ceiling = ""
    if math.isfinite(max_bytes):
        ceiling = (
            f"if it needs more than {format_byte_size(int(max_bytes))}, no known machine fits it; otherwise, "
        )
    return (
        f"{ceiling}once more is free there, continue: {format_start_command(deployment, series)}; "
        f"or reserve it, and {describe_raising(option, 'SIZE', deployment, series)}"
    )


def _describe_available(cause: str, exit_code: int | None, resources: ResourceSpec | None) -> str:
    if cause in OUTGROWN:
        limit_bytes = _find_fixed_limit(cause, resources) if resources else None
        return f"a limit of {format_byte_size(limit_bytes)}" if limit_bytes else "its limit"
    return f"exit code {exit_code}" if exit_code is not None else describe_cause(cause) or "failed"


def may_fail_for_rights(cause: str, *, is_python_project: bool) -> bool:
    """Return whether tight rights may explain a failure. A script's crash is nearly always a bug of its own."""
    return (not cause or cause in _ENDS_FOR_RIGHTS) and not is_python_project
