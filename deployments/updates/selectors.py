"""Reads the history of deployments, and finds the deployment that `apply` means."""

import re
from collections.abc import Iterable
from dataclasses import dataclass, replace
from datetime import datetime
from typing import Any, Final
from uuid import UUID

from django.db.models import F, QuerySet

from capabilities.models import Identity
from capabilities.paging import prefix_related_fields
from capabilities.people.naming import find_owner_filter, format_qualified_name
from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal, not_found
from capabilities.services import get_scoped_deployment_id
from deployments.ensemble.model import Ensemble
from deployments.ensemble.workload.build import BUILD, CONTEXT
from deployments.ensemble.workload.files import BUNDLE, FILES
from deployments.formats.answers import Reason
from deployments.models import RELATED_DEFERRED_FIELDS, Deployment, Update, Version
from deployments.rules import states
from deployments.rules.states import ROLLBACK_STATES, UpdateState
from deployments.selectors import (
    ID_SHORT,
    SHOWN,
    build_shared_filter,
    deployment_get,
    describe_access_denial,
    visible_to,
)
from deployments.sharing.checks import may_read_values
from deployments.submission.bundle_comparer import describe_changed_files
from deployments.updates.rules.difference import Difference, Item, diff_ensembles
from deployments.updates.rules.version_status import Standing, derive_version_status
from deployments.versions.selectors import load_version_ensemble
from deployments.volumes.services import list_unfinished_by_name
from node.actors.rules.shapes import Shaped

UPDATE: Final = "/dms/node/deployment/update"
_BUNDLES: Final = re.compile(rf"{BUILD}\.{CONTEXT}|{FILES}\..*\.{BUNDLE}")
_LONG: Final = ("source", "ensemble", "compose_file")


@dataclass(frozen=True, slots=True)
class Course:
    """An update from the version `previous` to `version`. `failed` is the id of the instance that did not get ready."""

    version: int
    previous: int
    state: UpdateState
    moves: list[str]  # the ensemble nodes that go to another machine
    canary: int
    reason: str
    reason_code: str | None
    reason_fields: dict[str, Any] | None
    reasons: list[Shaped[Reason]]
    failed: str
    created_at: datetime
    changed_at: datetime


@dataclass(frozen=True, slots=True)
class Entry:
    """A version in the history. One with which the deployment was launched has no `update`."""

    id: UUID
    deployment_id: str
    number: int
    state: Standing
    wanted: bool
    author: str
    author_name: str
    note: str
    created_at: datetime
    update: Course | None = None


def versions_visible_to(identity: Identity) -> QuerySet[Version]:
    """Return the versions of the deployments that an identity may see."""
    return Version.objects.filter(deployment__in=visible_to(identity).values("pk"))


def defer_version_documents(versions: QuerySet[Version]) -> QuerySet[Version]:
    """Return versions as `build_history_entries` needs them, without their documents."""
    return versions.select_related("deployment").defer(
        *_LONG, *prefix_related_fields("deployment", RELATED_DEFERRED_FIELDS)
    )


def build_history_entries(versions: Iterable[Version]) -> list[Entry]:
    """Return the entries of `defer_version_documents` versions."""
    rows = list(versions)
    updates = {
        row.version_id: _summarize_update(row)
        for row in _select_updates().filter(version__in=rows).exclude(version=F("previous"))
    }
    names = dict(Identity.objects.filter(did__in={row.author for row in rows}).values_list("did", "name"))
    later = Version.objects.filter(deployment__in={row.deployment_id for row in rows})
    were_up = set(later.filter(follows__in={row.number for row in rows}).values_list("deployment", "follows"))

    def build_entry(row: Version) -> Entry:
        deployment, update = row.deployment, updates.get(row.pk)
        wanted = deployment.version_id == row.pk
        state = derive_version_status(
            update.state if update else "",
            wanted=wanted,
            ended=deployment.status in states.TERMINAL,
            was_up=deployment.running_at is not None if wanted else (deployment.pk, row.number) in were_up,
        )
        author = (row.author, names.get(row.author) or row.author)
        return Entry(
            row.pk, deployment.pk, row.number, state, wanted, *author, row.note, row.created_at, update
        )

    return list(map(build_entry, rows))


def find_active_update(deployment: Deployment) -> Course | None:
    """Return the update that is under way."""
    row = _select_updates().filter(pk=deployment.update_id).first() if deployment.update_id else None
    return _summarize_update(row) if row else None


def _select_updates() -> QuerySet[Update]:
    rows = Update.objects.select_related("version", "previous", "failed")
    return rows.defer(
        *prefix_related_fields("version", _LONG), *prefix_related_fields("previous", _LONG), "failed__spec"
    )


def _summarize_update(row: Update) -> Course:
    return Course(
        version=row.version.number,
        previous=row.previous.number,
        state=UpdateState(row.state),
        moves=sorted(row.origins),
        canary=row.canary,
        reason=row.reason,
        reason_code=row.reason_code,
        reason_fields=row.reason_fields,
        reasons=row.reasons,
        failed=row.failed.instance_id if row.failed else "",
        created_at=row.created_at,
        changed_at=row.changed_at,
    )


def get_version(deployment: Deployment, number: int) -> Version:
    """Return a version by its number. Raise Refusal if there is none, or none any more."""
    if (version := deployment.versions.filter(number=number).first()) is None:
        refusal = not_found("version", str(number))
        refusal.hint = f"{DMS} deployments history {deployment.pk[:ID_SHORT]} lists those that are kept"
        raise refusal
    return version


def get_rollback_version(deployment: Deployment) -> Version:
    """Return the last version that was up before the newest one that was wanted. Raise Refusal without one."""
    if deployment.update is not None and deployment.update.state in ROLLBACK_STATES:
        return deployment.version
    if (number := deployment.version.follows) is None:
        raise Refusal(
            "no_earlier_version",
            f"no version of {deployment.name} was up before version {deployment.version.number}",
            status=409,
            hint=f"{DMS} deployments history {deployment.pk[:ID_SHORT]} lists its versions, and --to names one",
        )
    return get_version(deployment, number)


def may_read_version(identity: Identity, version: Version) -> bool:
    """Say whether somebody may read a version. One that is not wanted may hold what its owner has removed since."""
    deployment = version.deployment
    if deployment.version_id != version.pk and describe_access_denial(identity, deployment, UPDATE):
        return False
    return may_read_values(identity, deployment)


def diff_versions(identity: Identity, before: Version | None, after: Version) -> Difference:
    """Return how two versions differ; values only for those who may read both. Before the first, nothing was."""
    old = load_version_ensemble(before.pk) if before else Ensemble()
    values = all(may_read_version(identity, version) for version in (before, after) if version)
    diff = diff_ensembles(old, load_version_ensemble(after.pk), values=values)
    return add_changed_file_names(after.deployment.owner, diff) if values else diff


def add_changed_file_names(owner: Identity, diff: Difference) -> Difference:
    """Return a difference that names the files which differ, in place of the digests of their folders."""

    def name_files(allocation: Item) -> Item:
        descriptions = {
            field: f"{field.path.removesuffix(f'.{BUNDLE}')}: {description}"
            for field in allocation.members
            if field.before and field.after and _BUNDLES.fullmatch(field.path)
            if (description := describe_changed_files(owner, field.before, field.after))
        }
        fields = tuple(field for field in allocation.members if field not in descriptions)
        return replace(allocation, members=fields, causes=(*allocation.causes, *descriptions.values()))

    return replace(diff, allocations=tuple(map(name_files, diff.allocations)))


def find_comparison_version(version: Version) -> Version | None:
    """Return the version to which a version is compared by default: the last that was up, else the one before it."""
    earlier = version.deployment.versions.filter(number__lt=version.number).order_by("-number")
    return earlier.filter(number=version.follows or 0).first() or earlier.first()


def find_apply_target(identity: Identity, name: str, to: str) -> Deployment | None:
    """Return the deployment that `apply` changes under this name; None if it has to create one.

    A bare name means only the caller's own. Otherwise whoever shares a deployment would get other people's files.
    """
    running = list(list_unfinished_by_name(identity, name).filter(pk__in=visible_to(identity))[: SHOWN + 1])
    if len(running) > 1:
        ids = ", ".join(f"{row.pk[:ID_SHORT]} ({row.status})" for row in running[:SHOWN])
        hint = f"choose one with --name and its id; the newest first: {ids}"
        raise Refusal("ambiguous", f"several of your deployments are called {name}", status=409, hint=hint)
    if running:
        return deployment_get(identity, running[0].pk, to)
    visible, (owner, slash, _) = visible_to(identity), name.partition("/")
    by_id = len(name) >= ID_SHORT and visible.filter(pk__startswith=name).exists()
    own = visible.filter(owner=identity, name=name, site="").exists()
    if own or by_id or get_scoped_deployment_id(identity) or (slash and find_owner_filter(owner)):
        return deployment_get(identity, name, to)
    for other in visible.filter(build_shared_filter(identity), name=name).select_related("owner")[:SHOWN]:
        if not describe_access_denial(identity, other, to):
            qualified_name = format_qualified_name(other.owner, name)
            hint = f"--name {qualified_name} changes that one; {DMS} deploy creates one of your own"
            raise Refusal("ambiguous", f"{qualified_name} is shared with you", status=409, hint=hint)
    return None
