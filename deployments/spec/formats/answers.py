"""The objects of the REST API that the site writes and its command line reads, with the members that both use."""

from __future__ import annotations

from typing import Any, NotRequired, TypedDict

# Servers of other protocols have no web address. They would log a request in HTTP as an error, or as an attack.
NEVER_HTTP = frozenset((22, 25, 53, 443, 1433, 1883, 3306, 5432, 5672, 6379, 8443, 9092, 9042, 11211, 27017))


class GivenPort(TypedDict):
    """A public port of an allocation. Without an `address` it listens on all."""

    public: int
    private: int
    protocol: str
    address: NotRequired[str]


class Reason(TypedDict, total=False):
    """A failed check of a machine, or a warning about an ensemble."""

    peer: str
    subject: str
    check: str
    path: str
    line: int
    message: str
    needed: str
    available: str
    hint: str


class UpdateRow(TypedDict, total=False):
    """The update that brings a version."""

    version: int
    previous: int
    state: str
    reason: str
    reasons: list[Reason]
    failed: str


class DeploymentRow(TypedDict, total=False):
    """A deployment. `timed_out` and `unwell` are what the command line adds when it has waited."""

    id: str
    name: str
    owner: str
    owner_name: str
    status: str
    desired: str
    version: int
    outcome: str
    reason: str
    reasons: list[Reason]
    warnings: list[Reason]
    only_tasks: bool
    queue_place: int | None
    running_at: str | None
    succession: dict[str, str] | None
    update: UpdateRow | None
    ensemble: Any
    manifest: Any
    timed_out: bool
    unwell: list[AllocationRow]


class AllocationRow(TypedDict, total=False):
    """An instance of an allocation."""

    id: str
    name: str
    service: str
    copy_of: str
    ensemble_node: str
    instance: str
    current: bool
    type: str
    node: str
    site_name: str
    desired: str
    status: str
    reason: str
    exit_code: int | None
    attempt: int
    health: str
    health_detail: str
    started_at: str | None
    up_at: str | None
    early_ends: int
    restart_why: str
    ports: list[GivenPort]
    exposed: str
    deployment_id: str
    deployment_name: str
    owner_name: str
    executor: str
    version: int
    standing: str
    progress: str
    awaits: str
    created_at: str
    ended_at: str | None
    kept_bytes: int | None
