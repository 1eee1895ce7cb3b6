"""Behaviors of secrets: set, list and delete them, and give them to the site that starts an allocation."""

import base64
from collections.abc import Iterator
from typing import NamedTuple

from django.db.models import QuerySet

from capabilities.key.rules.did import decode_did_key
from capabilities.models import Identity, Team
from capabilities.rules.product import DMS
from capabilities.rules.refusal import Reason, Refusal, not_found
from deployments.consent.selectors import resolve_deployment_sites
from deployments.engine.desired_state import request_allocation_restart
from deployments.ensemble.secrets import list_allocation_secrets
from deployments.models import Allocation, Deployment, Part, Secret
from deployments.rules import states
from deployments.rules.references import NameOwners
from deployments.secrets.issued_values import (
    issue_instance_secrets,
    refresh_instance_secrets,
    reissue_instance_secrets,
)
from deployments.secrets.messages import (
    AllocationSecretsRequest,
    AllocationSecretsResponse,
    SecretCheckRequest,
    SecretCheckResponse,
    SecretDeleteRequest,
    SecretDeleteResponse,
    SecretItem,
    SecretListRequest,
    SecretListResponse,
    SecretRestart,
    SecretSetRequest,
    SecretSetResponse,
    SecretUser,
)
from deployments.secrets.numbered import KEPT_COUNT, list_numbered_secrets, store_numbered_secret
from deployments.secrets.selectors import load_usable_secrets, secrets_visible_to
from deployments.secrets.services import (
    list_missing_secrets,
    record_secrets_for_masking,
    seal_secret_values,
    store_secret,
)
from deployments.secrets.users import (
    SecretConsumer,
    classify_consumer,
    filter_visible_consumers,
    is_stopped,
    list_secret_consumers,
)
from deployments.selectors import describe_access_denial, visible_to
from deployments.sharing.teams import require_permitted_team
from node.actors.registry import Call, behavior

RESTART = "/dms/node/allocation/restart"
SHOWN = 10


@behavior(
    "/dms/node/deployment/secret/set",
    request=SecretSetRequest,
    response=SecretSetResponse,
    changes=True,
    audit="store the secret {Name}[ of {Team}]",
)
def secret_store(call: Call, request: SecretSetRequest) -> SecretSetResponse:
    """Store a secret of the caller or of a team, and say which deployments, schedules and arrays use it.

    Containers get the new value at their next start.
    """
    owner, team = _resolve_secret_owner(call, request.team)
    store = store_numbered_secret if request.numbered else store_secret
    row, new = store(request.name, request.value(), owner=owner, team=team, by=call.invoker)
    if request.numbered and new:
        _delete_unused(list_numbered_secrets(request.name, owner=owner, team=team)[KEPT_COUNT:])
    consumers = list_secret_consumers([row])[row.pk]
    outcomes = list(_restart_consumers(call, row, consumers)) if request.restart else []
    return SecretSetResponse(
        name=row.full_name,
        new=new,
        used_by=_list_visible_consumers(call.invoker, consumers),
        restarted=[outcome.allocation for outcome in outcomes if not outcome.problem],
        not_restarted=[f"{outcome.allocation}: {outcome.problem}" for outcome in outcomes if outcome.problem],
        restarts=[SecretRestart(name=outcome.service, problem=outcome.problem) for outcome in outcomes],
    )


def _delete_unused(secrets: list[Secret]) -> None:
    consumers = list_secret_consumers(secrets)
    for secret in secrets:
        if not consumers[secret.pk]:
            secret.delete()


def _resolve_secret_owner(call: Call, team: str) -> tuple[Identity | None, Team | None]:
    return (None, require_permitted_team(call.invoker, team, call.path)) if team else (call.invoker, None)


class _RestartOutcome(NamedTuple):
    """The names of an instance, with and without its ensemble node, and why it does not restart."""

    allocation: str
    service: str
    problem: str


def _restart_consumers(
    call: Call, secret: Secret, consumers: list[SecretConsumer]
) -> Iterator[_RestartOutcome]:
    """Restart the allocations that run with a secret, as far as the caller may do so."""
    for deployment in (consumer for consumer in consumers if isinstance(consumer, Deployment)):
        usable = load_usable_secrets(deployment.owner, NameOwners.parse(deployment.name_owners)).found
        running = deployment.allocations.filter(status=Allocation.Status.RUNNING)
        for row in running.select_related("deployment", "node"):
            names = list_allocation_secrets(row.parsed_spec)
            if secret.pk not in {usable[name].pk for name in names if name in usable}:
                continue
            if visible_to(call.invoker).filter(pk=deployment.pk).exists():
                problem = _try_restart(call, row)
                yield _RestartOutcome(f"{deployment.name}: {row}", f"{deployment.name}: {row.name}", problem)
            else:
                anonymous = f"a deployment of {deployment.owner}"
                yield _RestartOutcome(anonymous, anonymous, "ask them")


def _try_restart(call: Call, allocation: Allocation) -> str:
    """Restart an allocation with the current secrets. Return why that is refused, or an empty string."""
    if denial := describe_access_denial(call.invoker, allocation.deployment, RESTART):
        return denial
    try:
        refresh_instance_secrets(allocation)
        request_allocation_restart(allocation, actor=call.invoker.did, name=call.invoker.name)
    except Refusal as refusal:
        return refusal.detail
    return ""


def _list_visible_consumers(identity: Identity, consumers: list[SecretConsumer]) -> list[SecretUser]:
    return [
        SecretUser(
            id=consumer.pk, name=consumer.name, kind=classify_consumer(consumer), stopped=is_stopped(consumer)
        )
        for consumer in filter_visible_consumers(identity, consumers)
    ]


@behavior("/dms/node/deployment/secret/list", request=SecretListRequest, response=SecretListResponse)
def secret_list(call: Call, request: SecretListRequest) -> SecretListResponse:
    """List the secrets of the caller and their teams, without values. Administrators see those of all people."""
    rows = secrets_visible_to(call.invoker)
    page = list(rows[request.offset : request.offset + request.limit])
    consumers = list_secret_consumers(page)
    return SecretListResponse(
        total=rows.count(),
        secrets=[
            SecretItem(
                name=row.name,
                owner=row.owner.did if row.owner else "",
                owner_name=str(row.owner or ""),
                team=str(row.team or ""),
                changed_at=row.changed_at.isoformat(),
                changed_by=str(row.changed_by or ""),
                used_by=_list_visible_consumers(call.invoker, consumers[row.pk]),
            )
            for row in page
        ],
    )


@behavior("/dms/node/deployment/secret/check", request=SecretCheckRequest, response=SecretCheckResponse)
def secret_check(call: Call, request: SecretCheckRequest) -> SecretCheckResponse:
    """Return which secrets deployments of the caller would not find, and what sets them."""
    missing = list_missing_secrets(call.invoker, request.named)
    return SecretCheckResponse(
        missing=[{"path": reason.path, "message": reason.message, "hint": reason.hint} for reason in missing]
    )


@behavior(
    "/dms/node/deployment/secret/delete",
    request=SecretDeleteRequest,
    response=SecretDeleteResponse,
    changes=True,
    audit="delete the secret {Name}[ of {Team}]",
)
def secret_delete(call: Call, request: SecretDeleteRequest) -> SecretDeleteResponse:
    """Delete a secret. The request is refused while it is in use, unless it says `Force`."""
    owner, team = _resolve_secret_owner(call, request.team)
    row = _require_secret(Secret.objects.filter(owner=owner, team=team), request.name)
    consumers = list_secret_consumers([row])[row.pk]
    if consumers and not request.force:
        seen = _list_visible_consumers(call.invoker, consumers)
        names = ", ".join(f"{consumer.display_name} ({consumer.id[:8]})" for consumer in seen[:SHOWN])
        others = f"{len(consumers) - len(seen)} of other people" if len(consumers) > len(seen) else ""
        raise Refusal(
            "secret_in_use",
            f"{row.full_name} is used by {' and '.join(filter(None, (names, others)))}",
            status=409,
            hint="change or delete them first, or delete it with --force: "
            f"their next start then fails ({DMS} secrets delete {row.name} --force)",
            reasons=tuple(
                Reason("used", f"{consumer.display_name} uses it", consumer.id) for consumer in seen[:SHOWN]
            ),
        )
    name = row.full_name
    row.delete()
    return SecretDeleteResponse(name=name, used_by=_list_visible_consumers(call.invoker, consumers))


def _require_secret(rows: QuerySet[Secret], name: str) -> Secret:
    row = rows.defer("sealed").filter(name=name).first()
    if row is None:
        refusal = not_found("secret", name)
        refusal.hint = f"{DMS} secrets list shows the secrets that you may see"
        raise refusal
    return row


@behavior(
    "/dms/ensemble/{id}/secrets",
    request=AllocationSecretsRequest,
    response=AllocationSecretsResponse,
    changes=True,
    audit="fetch the secrets of {AllocName:service} of {id:deployment}",
)
def ensemble_secrets(call: Call, request: AllocationSecretsRequest) -> AllocationSecretsResponse:
    """Give the secrets of an allocation to the site that starts it, encrypted for the key of that site."""
    part = Part.objects.filter(deployment=call.ensemble_id, site=call.invoker.did, epoch=request.epoch)
    rows = Allocation.objects.filter(deployment=call.ensemble_id, node__site=call.invoker.did)
    rows = rows.exclude(status__in=states.ALLOCATION_TERMINAL).select_related("deployment__owner")
    instance = next((row for row in rows if request.alloc_name in (str(row), f"{row}~{row.round}")), None)
    if instance is None or not part.exists() or instance.deployment.stopping:
        raise not_found("allocation", request.alloc_name[:100])
    is_accepted = resolve_deployment_sites(instance.deployment).allows(call.invoker.did)
    values = issue_instance_secrets(instance) if is_accepted else reissue_instance_secrets(instance)
    record_secrets_for_masking(instance, values)
    sealed = seal_secret_values(values, decode_did_key(call.invoker.did))
    return AllocationSecretsResponse(sealed=base64.b64encode(sealed).decode())
