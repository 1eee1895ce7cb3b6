"""The next version of a deployment. It is checked as a submission is, and then handed to the engine."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime

from django.db import transaction

from capabilities.models import Identity
from capabilities.rules.full_disk import demand_room
from capabilities.rules.refusal import not_found
from deployments.bids.services.bidding import demand_of
from deployments.content.services import Counts, revised
from deployments.engine.advance import locked
from deployments.engine.changes import change_to
from deployments.engine.wishes import deployment_start
from deployments.ensemble import Parsed
from deployments.ensemble.copies import names_adopted
from deployments.ensemble.document import ensemble_document
from deployments.ensemble.model import Ensemble
from deployments.models import Deployment, Version
from deployments.quota.services import enforce
from deployments.rules import states
from deployments.submit import completed, notices_record, refuse_unready
from deployments.version.selectors import ensemble_in
from deployments.version.services import next_number, version_create


@dataclass(frozen=True, slots=True)
class Change:
    """An ensemble that has been checked as the next version of a deployment."""

    deployment: Deployment
    author: Identity
    ensemble: Ensemble
    source: str
    notices: list[str]
    parsed: Parsed | None
    # Why allocations change, where their members do not show it.
    causes: Mapping[str, Sequence[str]]


def change_of(
    deployment: Deployment,
    author: Identity,
    ensemble: Ensemble,
    *,
    source: str,
    parsed: Parsed | None = None,
    counts: Counts = Counts.SECRETS,
) -> Change:
    """Check an ensemble as the next version. Raise Refusal if it could never run."""
    config, notices = completed(deployment.owner, names_adopted(ensemble, ensemble_in(deployment.version_id)))
    refuse_unready(deployment.owner, deployment.orchestrator, config)
    made = revised(deployment, config, counts)
    return Change(deployment, author, made.ensemble, source, notices, parsed, made.causes)


def change_apply(
    change: Change, *, now: datetime, note: str = "", canary: int = 0, deadline_s: float | None = None
) -> Version | None:
    """Make a change the wanted version, and return that; None if nothing differs. An ended deployment starts again."""
    demand_room()
    author, ensemble = change.author, change.ensemble
    with transaction.atomic():
        deployment = lock(change.deployment)
        if ensemble_document(ensemble) == deployment.ensemble:
            if deployment.status in states.TERMINAL:
                deployment_start(
                    deployment.pk, actor=author.did, name=author.name, now=now, deadline_s=deadline_s
                )
            return None
        enforce(
            deployment.owner,
            demand_of(ensemble),
            without=deployment.pk,
            predecessors=deployment.predecessors,
            running_time_s=ensemble.max_runtime_s or None,
        )
        version = version_create(
            deployment.pk,
            next_number(deployment),
            ensemble,
            source=change.source,
            author=author.did,
            note=note,
        )
        change_to(deployment, version, name=author.name, now=now, canary=canary, deadline_s=deadline_s)
        notices_record(deployment, change.notices, change.parsed)
    return version


def lock(deployment: Deployment) -> Deployment:
    """Return a deployment as it is now, locked until the transaction ends."""
    found = locked(deployment.pk)
    if found is None or found.delete_wanted:
        raise not_found("deployment", deployment.pk)
    return found
