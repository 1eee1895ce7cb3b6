"""Connects computers to a private network, and disconnects them when the right of their person ends."""

from datetime import datetime, timedelta
from typing import Final

from django.db import transaction

from capabilities.models import Identity
from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal
from capabilities.rules.statements import Statement
from capabilities.services import get_api_scope, get_api_token_key
from deployments.addresses.services import OPEN
from deployments.models import Deployment, Subnet, SubnetClient
from deployments.networks.rules.clients import CLIENT
from deployments.networks.services import request_subnet_replan
from deployments.networks.statements import ComputerConnected, ComputerDisconnected, DisconnectCause
from deployments.rules import states
from deployments.rules.events import EventKind
from deployments.selectors import describe_access_denial, visible_to
from deployments.services.timeline import (
    broadcast_deployment_change,
    load_last_start_time,
    record_timeline_event,
)
from deployments.sharing.checks import find_capability_refusal

# Each client takes an address in every network, and a place in the plan that all machines get.
PER_PERSON_MAX: Final = 8
PER_DEPLOYMENT_MAX: Final = 64


def create_subnet_client(
    deployment: Deployment, *, by: Identity, public_key: str, name: str, for_s: float | None, now: datetime
) -> SubnetClient:
    """Add a computer to the network. It cannot outlast the API token of `by`."""
    expires_at = _compute_expiry(by, for_s, now)
    with transaction.atomic():
        deployment = _lock_deployment(deployment.pk) or deployment
        if refusal := find_network_refusal(deployment):
            raise refusal
        _require_client_slot(deployment, by, public_key)
        row = SubnetClient.objects.create(
            deployment=deployment,
            identity=by,
            made_with=get_api_token_key(by),
            name=name,
            public_key=public_key,
            created_at=now,
            expires_at=expires_at,
        )
        _record_and_replan(deployment, ComputerConnected(str(row), str(by)), by.did)
    return row


def disconnect_subnet_client(
    row: SubnetClient, cause: DisconnectCause, actor: Identity | None = None
) -> None:
    """Take a computer out of the network. Its router then forgets the key."""
    with transaction.atomic():
        deployment = _lock_deployment(row.deployment_id)
        if deployment and SubnetClient.objects.filter(pk=row.pk).delete()[0]:
            event = ComputerDisconnected(str(row), str(row.identity), cause, str(actor or ""))
            _record_and_replan(deployment, event, actor.did if actor else "")


def disconnect_stale_clients(now: datetime) -> None:
    """Disconnect the computers that may not stay. A right can end without any write, so this runs periodically."""
    lacking: dict[tuple[int, str], bool] = {}
    for row in SubnetClient.objects.select_related("identity__user", "deployment__owner"):
        person, deployment = row.identity, row.deployment
        if (person.pk, deployment.pk) not in lacking:
            lacking[person.pk, deployment.pk] = not _may_use(person, deployment)
        if deployment.status in states.TERMINAL or row.created_at < load_last_start_time(deployment):
            disconnect_subnet_client(row, DisconnectCause.DEPLOYMENT_ENDED)
        elif row.expires_at and row.expires_at <= now:
            disconnect_subnet_client(row, DisconnectCause.EXPIRED)
        elif lacking[person.pk, deployment.pk]:
            disconnect_subnet_client(row, DisconnectCause.RIGHT_LOST)


def _may_use(person: Identity, deployment: Deployment) -> bool:
    if person.user is not None and not person.user.is_active:
        return False
    if find_capability_refusal(person, OPEN) or not visible_to(person).filter(pk=deployment.pk).exists():
        return False
    return not describe_access_denial(person, deployment, f"{CLIENT}/new")


def _lock_deployment(deployment_id: str) -> Deployment | None:
    return Deployment.objects.select_for_update(of=("self",), no_key=True).filter(pk=deployment_id).first()


def _record_and_replan(deployment: Deployment, event: Statement, actor: str) -> None:
    record_timeline_event(deployment, EventKind.NOTICE, event, actor=actor)
    request_subnet_replan(deployment)
    broadcast_deployment_change(deployment)


def _compute_expiry(person: Identity, for_s: float | None, now: datetime) -> datetime | None:
    scope = get_api_scope(person)
    latest = scope.until if scope else None
    if for_s is None:
        return latest
    wanted = now + timedelta(seconds=for_s)
    if latest and wanted > latest:
        text = f"a computer that this API token connects must leave by {latest:%Y-%m-%d %H:%M} UTC"
        raise Refusal("not_authorized", text, status=403, hint="ask for a shorter time")
    return wanted


def find_network_refusal(deployment: Deployment) -> Refusal | None:
    """Return why no router could let a computer in, or None."""
    if deployment.site:
        text = f"{deployment.name} belongs to another site, which decides who joins its network"
        return Refusal("no_network", text, status=409, hint="connect at the site that has deployed it")
    if deployment.status in states.TERMINAL or deployment.stopping or not deployment.launched:
        text = f"{deployment.name} does not run, so it has no private network"
        hint = f"connect while it runs; {DMS} show {deployment.pk[:8]} tells its state"
        return Refusal("no_network", text, status=409, hint=hint)
    if not deployment.orchestrator.router_engine:
        text = f"computers join through {deployment.orchestrator.name}, which cannot run a router"
        hint = f"{DMS} doctor says there what it lacks; {DMS} deployments forward reaches a TCP port without a router"
        return Refusal("no_network", text, status=409, hint=hint)
    return None


def _require_client_slot(deployment: Deployment, person: Identity, public_key: str) -> None:
    """Raise Refusal if the key is in use, or if there are too many computers."""
    rows = SubnetClient.objects.filter(deployment=deployment)
    subnet = Subnet.objects.filter(pk=deployment.pk).first()
    # WireGuard tells its peers apart only by their keys. A second peer with a router's key would cut that router off.
    routers = {report.public_key for report in subnet.parsed_reports.values()} if subnet else set()
    if public_key in routers or rows.filter(public_key=public_key).exists():
        text = f"PublicKey: this key is in the network of {deployment.name} already"
        raise Refusal("key_in_use", text, status=409, hint="make a new key for each computer")
    hint = f"{DMS} deployments subnet {deployment.pk[:8]} lists them; disconnect one"
    if rows.filter(identity=person).count() >= PER_PERSON_MAX:
        text = f"you have {PER_PERSON_MAX} computers in the network of {deployment.name}"
        raise Refusal("too_many_clients", text, status=409, hint=hint)
    if rows.count() >= PER_DEPLOYMENT_MAX:
        text = f"the network of {deployment.name} has {PER_DEPLOYMENT_MAX} computers"
        raise Refusal("too_many_clients", text, status=409, hint=hint)
