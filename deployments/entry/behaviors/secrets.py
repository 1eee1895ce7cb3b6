"""Behaviors of secrets: set, list and delete them, and give them to the site that starts an allocation."""

from __future__ import annotations

import base64

from django.db.models import QuerySet

from capabilities.key.rules.did import decode_did_key
from capabilities.models import Identity, Team
from capabilities.rules.product import DMS
from capabilities.rules.refusal import Reason, Refusal, not_found
from deployments.access.sharing.teams import own_team
from deployments.engine.wishes import allocation_restart_ask
from deployments.models import Allocation, Deployment, Part, Secret
from deployments.rules import states
from deployments.rules.references import NameOwners
from deployments.secret_users import User, kind_of, seen_by, users_of
from deployments.selectors import lacks_on, visible_to
from deployments.spec.ensemble.secrets import secrets_of
from deployments.storage.secret.given import values_renew, values_to_start
from deployments.storage.secret.messages import (
    AllocationSecretsRequest,
    AllocationSecretsResponse,
    SecretCheckRequest,
    SecretCheckResponse,
    SecretDeleteRequest,
    SecretDeleteResponse,
    SecretItem,
    SecretListRequest,
    SecretListResponse,
    SecretSetRequest,
    SecretSetResponse,
    SecretUser,
)
from deployments.storage.secret.selectors import secrets_visible_to, usable_by
from deployments.storage.secret.services import (
    sealed_values,
    secret_set,
    secrets_given,
    secrets_missing,
)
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
    owner, team = _whose(call, request.team)
    row, new = secret_set(request.name, request.value(), owner=owner, team=team, by=call.invoker)
    users = users_of([row])[row.pk]
    restarted, not_restarted = _restart(call, row, users) if request.restart else ([], [])
    return SecretSetResponse(
        name=row.full_name,
        new=new,
        used_by=_told(call.invoker, users),
        restarted=restarted,
        not_restarted=not_restarted,
    )


def _whose(call: Call, team: str) -> tuple[Identity | None, Team | None]:
    return (None, own_team(call.invoker, team, call.path)) if team else (call.invoker, None)


def _restart(call: Call, secret: Secret, users: list[User]) -> tuple[list[str], list[str]]:
    """Restart the allocations that run with a secret, as far as the caller may do so."""
    done, left = list[str](), list[str]()
    for deployment in (one for one in users if isinstance(one, Deployment)):
        known = usable_by(deployment.owner, NameOwners.parse(deployment.name_owners)).found
        running = deployment.allocations.filter(status=Allocation.Status.RUNNING)
        for row in running.select_related("deployment", "node"):
            names = secrets_of(row.declared)
            if secret.pk not in {known[name].pk for name in names if name in known}:
                continue
            what = f"{deployment.name}: {row}"
            seen = visible_to(call.invoker).filter(pk=deployment.pk).exists()
            if not seen or (why := lacks_on(call.invoker, deployment, RESTART)):
                left.append(f"{what}: {why}" if seen else f"a deployment of {deployment.owner}: ask them")
                continue
            try:
                values_renew(row)
                allocation_restart_ask(row, actor=call.invoker.did, name=call.invoker.name)
                done.append(what)
            except Refusal as refusal:
                left.append(f"{what}: {refusal.detail}")
    return done, left


def _told(identity: Identity, users: list[User]) -> list[SecretUser]:
    return [SecretUser(id=one.pk, name=one.name, kind=kind_of(one)) for one in seen_by(identity, users)]


@behavior("/dms/node/deployment/secret/list", request=SecretListRequest, response=SecretListResponse)
def secret_list(call: Call, request: SecretListRequest) -> SecretListResponse:
    """List the secrets of the caller and their teams, without values. Administrators see those of all people."""
    rows = secrets_visible_to(call.invoker)
    page = list(rows[request.offset : request.offset + request.limit])
    users = users_of(page)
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
                used_by=_told(call.invoker, users[row.pk]),
            )
            for row in page
        ],
    )


@behavior("/dms/node/deployment/secret/check", request=SecretCheckRequest, response=SecretCheckResponse)
def secret_check(call: Call, request: SecretCheckRequest) -> SecretCheckResponse:
    """Return which secrets deployments of the caller would not find, and what sets them."""
    missing = secrets_missing(call.invoker, request.named)
    return SecretCheckResponse(
        missing=[{"path": one.path, "message": one.message, "hint": one.hint} for one in missing]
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
    owner, team = _whose(call, request.team)
    row = _find(Secret.objects.filter(owner=owner, team=team), request.name)
    users = users_of([row])[row.pk]
    if users and not request.force:
        seen = _told(call.invoker, users)
        names = ", ".join(f"{one.called} ({one.id[:8]})" for one in seen[:SHOWN])
        others = f"{len(users) - len(seen)} of other people" if len(users) > len(seen) else ""
        first = (
            "delete the schedules and shut the rest down"
            if "schedule" in map(kind_of, users)
            else "shut them down"
        )
        raise Refusal(
            "secret_in_use",
            f"{row.full_name} is used by {' and '.join(filter(None, (names, others)))}",
            status=409,
            hint=f"{first} first, or delete it with --force: their next start then fails ({DMS} secret delete "
            f"{row.name} --force)",
            reasons=tuple(Reason("used", f"{one.called} uses it", one.id) for one in seen[:SHOWN]),
        )
    name = row.full_name
    row.delete()
    return SecretDeleteResponse(name=name, used_by=_told(call.invoker, users))


def _find(rows: QuerySet[Secret], name: str) -> Secret:
    row = rows.defer("sealed").filter(name=name).first()
    if row is None:
        refusal = not_found("secret", name)
        refusal.hint = f"{DMS} secret list shows the secrets that you may see"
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
    values = values_to_start(instance)
    secrets_given(instance, values)
    sealed = sealed_values(values, decode_did_key(call.invoker.did))
    return AllocationSecretsResponse(sealed=base64.b64encode(sealed).decode())
