"""Explains the failure of an allocation in one line with numbers and a hint."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from capabilities.rules.product import DMS
from deployments.ensemble.model import ResourceSpec
from deployments.rules.reasons import Line, complete
from node.machine.rules.quantities import show_bytes

LOG = f"its log may say why: {DMS} logs {{deployment}} {{subject}}"

# For each cause: what would have been needed, and what to do.
CAUSES: Mapping[str, tuple[str, str]] = {
    "exit_code": ("exit code 0", LOG),
    "exited": ("a service that runs until it is stopped", f"make it a task if it is meant to end; {LOG}"),
    "oom_killed": (
        "more memory than its limit",
        "raise allocations.{name}.resources.ram.size, or make the program use less",
    ),
    "disk_limit": (
        "more disk than its limit",
        "delete files that it does not need, or raise allocations.{name}.resources.disk.size, and deploy it again",
    ),
    "pids_limit": ("more processes than are allowed", "make the program start fewer processes"),
    "killed": (
        "a process that nobody kills",
        "find out who sent the signal: look at the machine's log, or ask its owner",
    ),
    "unhealthy": (
        "a health check that passes",
        "look at the answers of the check and at the log; a longer start period may help",
    ),
    "max_runtime": (
        "an end within its max_runtime",
        "raise allocations.{name}.max_runtime, or give it less to do",
    ),
    "idle_gpus": (
        "GPUs that are used",
        "deploy it again when it has work, or ask the node's owner for more time",
    ),
    "image_missing": ("an image that exists", "correct the image's name and tag, or push it to the registry"),
    "image_unauthorized": (
        "an image that may be pulled",
        "make the image public, or log the node's engine in to the registry",
    ),
    "registry_unreachable": (
        "a registry that answers",
        "check the node's network, or load the image on the node beforehand",
    ),
    "build_failed": (
        "an image that can be built",
        f"correct the Dockerfile or the folder; the log has the output: {DMS} logs {{deployment}} {{subject}}",
    ),
    "start_failed": (
        "a workload that can be started",
        "correct its command, image or options; the message comes from the executor",
    ),
    "confinement": (
        "options that the node's owner allows",
        "remove the option, or ask the node's owner to allow it",
    ),
    "engine_unreachable": ("an engine that answers", f"{DMS} doctor on the node says what is missing"),
    "engine_restarted": (
        "an engine that keeps running",
        "deploy it again, or let it restart by itself (failure_recovery)",
    ),
    "cut_off": (
        "a node that reaches its site",
        "it restarts when the node is back, or on another node (failure_recovery: redeploy)",
    ),
    "refused": ("a site that keeps its place free", "start it again later, or deploy it again"),
    "dependency_failed": ("dependencies that get ready", "mend what it depends on, and start both again"),
    "gone": (
        "an allocation that runs until it is stopped",
        "something removed it from the machine; deploy it again",
    ),
}
MORE = ("an allocation that runs without failure", LOG)
# The machine caused these ends, not the workload: its engine restarted, or the node was cut off from its site.
OF_THE_MACHINE: Final = frozenset({"engine_restarted", "cut_off"})
NODE_LOST: Final = "node_lost"
DEPENDENCY_FAILED: Final = "dependency_failed"
# Its site has no room for it, or declines it.
REFUSED: Final = "refused"
# Its provider has ended it, although the orchestrator did not ask for that.
STOPPED_THERE: Final = "stopped_there"
# Its provider has given it back, to be placed again: its lease or the guest hours are over.
LEASE_OVER: Final = "lease_over"
ENDED_THERE: Final = (STOPPED_THERE, LEASE_OVER)
WORDS = {"oom_killed": "killed for memory", "idle_gpus": "idle GPUs"}


def disk_hint(name: str) -> str:
    """Return what to do for the allocation `name` when its disk limit is near or reached."""
    return CAUSES["disk_limit"][1].format(name=name).removesuffix(", and deploy it again")


def explain(cause: str, detail: str = "") -> str:
    """Return a cause in words with its detail, such as `exit code 2` or `disk limit: more than 64 MiB`."""
    words = WORDS.get(cause, cause.replace("_", " "))
    return detail if detail.startswith(words) else f"{words}: {detail}" if detail else words


def failed(allocation: object, cause: str, detail: str = "") -> str:
    """Return the sentence that an allocation has failed, or that its machine has ended it."""
    if cause in OF_THE_MACHINE:
        return f"{allocation} ended: {explain(cause, detail)}"
    why = explain(cause, detail)
    return (
        f"{allocation} failed{' with ' if cause == 'exit_code' else ': '}{why}"
        if why
        else f"{allocation} failed"
    )


def failure_line(
    *,
    subject: str,
    peer: str,
    deployment: str,
    cause: str,
    detail: str = "",
    exit_code: int | None = None,
    resources: ResourceSpec | None = None,
) -> Line:
    """Return the failure of an allocation as a reason in which every member has a value."""
    needed, hint = CAUSES.get(cause, MORE)
    names = {"deployment": deployment[:8], "subject": subject, "name": subject.rpartition(".")[2]}
    return complete(
        {
            "subject": subject,
            "peer": peer,
            "check": cause or "failed",
            "message": detail or cause or "failed",
            "needed": needed,
            "available": _available(cause, exit_code, resources or ResourceSpec()),
            "hint": hint.format_map(names),
        }
    )


def _available(cause: str, exit_code: int | None, resources: ResourceSpec) -> str:
    limits = {"oom_killed": resources.ram_bytes, "disk_limit": resources.disk_bytes}
    if (size := limits.get(cause)) is not None:
        return f"a limit of {show_bytes(size)}" if size else "its limit"
    return f"exit code {exit_code}" if exit_code is not None else explain(cause) or "failed"
