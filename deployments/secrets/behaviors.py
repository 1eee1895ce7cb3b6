"""Behaviors of secrets: set, list and delete them, and give them to the site that starts an allocation."""

import base64
import hmac
import re
from collections.abc import Iterator
from typing import Final, Literal, NamedTuple

from django.db import transaction
from django.db.models import QuerySet
from pydantic import Field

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
from deployments.secrets.selectors import load_usable_secrets, secrets_visible_to
from deployments.secrets.services import (
    list_missing_secrets,
    record_secrets_for_masking,
    seal_secret_values,
    store_secret,
    unseal_stored_secret,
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
from node.actors.rules.message import Message

RESTART = "/dms/node/allocation/restart"
SHOWN = 10

TEAM = "Organisation/team to which it belongs; empty: the caller."

# So many values of one name stay even if nothing uses them, because an ended job may be started again.
KEPT_COUNT: Final = 20


class SecretSetRequest(Message):
    """The name and the value of a secret: text, or bytes in base64."""

    name: str = Field(alias="Name", min_length=1, max_length=100)
    secret: str = Field("", alias="Secret", description="The value. Nobody can read it back.")
    secret_base64: str = Field("", alias="SecretBase64", description="A value that is no text, in base64.")
    team: str = Field("", alias="Team", max_length=130, description=TEAM)
    restart: bool = Field(False, alias="Restart", description="Restart the running allocations that use it.")
    numbered: bool = Field(
        False,
        alias="Numbered",
        description="Change no existing secret: return the secret `Name.N` that has this value, or store the next one.",
    )

    def value(self) -> bytes:
        """Return the value; raise Refusal if it is given twice or is not base64."""
        if self.secret and self.secret_base64:
            raise Refusal("invalid_request", "Secret and SecretBase64 exclude each other", status=422)
        try:
            return base64.b64decode(self.secret_base64, validate=True) or self.secret.encode()
        except ValueError:
            raise Refusal("invalid_request", "SecretBase64: the value is not base64", status=422) from None


class SecretUser(Message):
    """An unfinished or stopped deployment, a schedule or a running array that uses a secret."""

    id: str = Field(alias="ID")
    name: str = Field(alias="Name")
    kind: Literal["deployment", "schedule", "array"] = Field(alias="Kind")
    stopped: bool = Field(False, alias="Stopped", description="It needs the secret when it is started again.")

    @property
    def display_name(self) -> str:
        """Its name in a sentence."""
        if self.stopped:
            return f"the stopped deployment {self.name}"
        return self.name if self.kind == "deployment" else f"the {self.kind} {self.name}"


class SecretRestart(Message):
    """A service that runs with the secret, and whether it restarts."""

    name: str = Field(alias="Name", description="The deployment and the service, such as `shop: web`.")
    problem: str = Field("", alias="Problem", description="Why it does not restart. Empty if it does.")


class SecretSetResponse(Message):
    """The stored secret, its users, and the allocations that restart to get the new value."""

    ok: bool = Field(True, alias="OK")
    name: str = Field(alias="Name", description="With its team before it, as ensembles may write it.")
    new: bool = Field(alias="New")
    used_by: list[SecretUser] = Field(alias="UsedBy")
    restarted: list[str] = Field(
        alias="Restarted", description="Allocations that have been asked to restart."
    )
    not_restarted: list[str] = Field(alias="NotRestarted", description="Others, each with the reason.")
    restarts: list[SecretRestart] = Field(
        default_factory=list, alias="Restarts", description="Both of these, by the names of their services."
    )


class SecretListRequest(Message):
    """The part of the list to return."""

    offset: int = Field(0, alias="Offset", ge=0)
    limit: int = Field(1_000, alias="Limit", ge=1, le=1_000)


class SecretItem(Message):
    """A secret without its value."""

    name: str = Field(alias="Name")
    owner: str = Field(alias="Owner", description="DID of the owner; empty for the secret of a team.")
    owner_name: str = Field(alias="OwnerName")
    team: str = Field(alias="Team")
    changed_at: str = Field(alias="ChangedAt")
    changed_by: str = Field(alias="ChangedBy", description="Name of the person who set the value.")
    used_by: list[SecretUser] = Field(alias="UsedBy")


class SecretListResponse(Message):
    """Secrets by name, and the number of all."""

    secrets: list[SecretItem] = Field(alias="Secrets")
    total: int = Field(alias="Total")


class SecretCheckRequest(Message):
    """The names of secrets, by the place that names them."""

    named: dict[str, list[str]] = Field(alias="Named", max_length=1_000)


class SecretCheckResponse(Message):
    """The secrets that deployments of the caller would not find: path, message, hint."""

    missing: list[dict[str, str]] = Field(alias="Missing")


class SecretDeleteRequest(Message):
    """The secret to delete."""

    name: str = Field(alias="Name", min_length=1, max_length=100)
    team: str = Field("", alias="Team", max_length=130, description=TEAM)
    force: bool = Field(False, alias="Force", description="Delete it although it is in use.")


class SecretDeleteResponse(Message):
    """`OK` means that the secret is gone. Containers that run keep the value until they end."""

    ok: bool = Field(True, alias="OK")
    name: str = Field(alias="Name")
    used_by: list[SecretUser] = Field(alias="UsedBy")


class AllocationSecretsRequest(Message):
    """An allocation that the caller starts, and the orchestrator's bidding round."""

    epoch: int = Field(alias="Epoch", ge=0, lt=2**31)
    alloc_name: str = Field(alias="AllocName", min_length=1, max_length=520)


class AllocationSecretsResponse(Message):
    """The values, encrypted for the key of the caller."""

    sealed: str = Field(
        alias="Sealed", description="A sealed box of libsodium for the caller's key, in base64."
    )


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


@transaction.atomic
def store_numbered_secret(
    name: str, data: bytes, *, owner: Identity | None, team: Team | None, by: Identity
) -> tuple[Secret, bool]:
    """Return the secret `name.N` that has this value, and whether it is new. Raises Refusal."""
    # Two requests with different values must not take the same number.
    holders = Team.objects.filter(pk=team.pk) if team else Identity.objects.filter(pk=by.pk)
    holders.select_for_update(no_key=True).get()
    secrets = list_numbered_secrets(name, owner=owner, team=team)
    for secret in secrets:
        if hmac.compare_digest(unseal_stored_secret(secret.sealed).data, data):
            return secret, False
    number = _parse_number(secrets[0]) + 1 if secrets else 1
    return store_secret(f"{name}.{number}", data, owner=owner, team=team, by=by)


def list_numbered_secrets(name: str, *, owner: Identity | None, team: Team | None) -> list[Secret]:
    """Return the secrets `name.N`, the newest first."""
    rows = Secret.objects.filter(owner=owner, team=team, name__regex=rf"^{re.escape(name)}\.[0-9]+$")
    return sorted(rows, key=_parse_number, reverse=True)


def _parse_number(secret: Secret) -> int:
    return int(secret.name.rpartition(".")[2])
