"""Web addresses of ports, and the visits of people there: names, one-time tickets and cookies."""

import secrets
from contextlib import suppress
from datetime import datetime, timedelta

from django.db import IntegrityError, transaction
from django.utils import timezone

from capabilities.config.numbers import NUMBERS
from capabilities.models import Identity
from capabilities.rules.refusal import Refusal
from deployments.addresses.routes import build_service_filter, resolve_service_name
from deployments.addresses.rules import hash_access_secret, suggest_web_names
from deployments.ensemble.manifest import format_manifest_key
from deployments.models import HOLDS_NAME, RELATED_DEFERRED_FIELDS, Allocation, Deployment, Visit, WebAddress
from deployments.selectors import LATEST, filter_serving_deployments, find_last_active_deployment
from node.site.selectors import list_own_hostnames


def ensure_web_address(allocation: Allocation, port: int) -> WebAddress:
    """Return the web address of a port of a service; the first time, give it a name."""
    deployment, service = allocation.deployment, resolve_service_name(allocation)
    values = {"owner": deployment.owner, "deployment_name": deployment.name, "port": port}
    label = format_manifest_key(allocation.ensemble_node, service)

    def find_existing(**where: object) -> WebAddress | None:
        """Return the address of the service on any ensemble node. Earlier releases gave one to each copy."""
        rows = WebAddress.objects.filter(**values, **where).order_by("pk")
        own = [row for row in rows if row.service in (service, allocation.name)]
        return min(own, key=lambda row: row.allocation != label, default=None)

    if published := find_existing(deployment=deployment):
        return published
    name_holder = _find_address_deployment(find_existing(only="") or WebAddress(**values))
    # Another deployment of the same name runs, too, and the name alone leads to that one.
    only = "" if name_holder is None or name_holder.pk == deployment.pk else deployment.pk
    while (address := find_existing(only=only)) is None:
        name = _pick_free_name(deployment, service, port)
        # Somebody else may just have opened the same port, or have taken the name.
        with suppress(IntegrityError), transaction.atomic():
            WebAddress.objects.create(name=name, only=only, allocation=label, **values)
    return address


def _pick_free_name(deployment: Deployment, allocation: str, port: int) -> str:
    names = suggest_web_names(deployment.name, allocation, port)
    free_names = filter_free_web_names(filter_permitted_web_names(deployment.owner, names))
    return next(iter(free_names), f"{names[0]}-{secrets.token_hex(4)}")


def filter_permitted_web_names(owner: Identity, short_names: list[str]) -> list[str]:
    """Return the short names that an owner may take.

    A guest gets none. It could take `login` below the lender's domain, and would learn which names are in use.
    """
    return [] if owner.is_guest else short_names


def filter_free_web_names(names: list[str]) -> list[str]:
    """Return those of the names that a new web address can get."""
    # A host of the site itself may be below the same domain.
    taken = {host.partition(".")[0] for host in list_own_hostnames()}
    taken |= set(WebAddress.objects.filter(name__in=names).values_list("name", flat=True))
    return [name for name in names if name not in taken]


def find_address_allocation(address: WebAddress) -> Allocation | None:
    """Return a copy of the service to which a web address leads, None while its deployment has none."""
    deployment = _find_address_deployment(address)
    if deployment is None:
        return None
    rows = deployment.allocations.select_related("deployment", "node").defer("spec")
    return rows.filter(build_service_filter(deployment, address.service)).first()


def _find_address_deployment(address: WebAddress) -> Deployment | None:
    """Return the deployment of an address: of those that have not ended, the published one or one that serves."""
    rows = Deployment.objects.filter(delete_wanted=False).defer(*RELATED_DEFERRED_FIELDS)
    if address.only:
        return rows.filter(pk=address.only).first()
    newest = rows.filter(owner=address.owner_id, name=address.deployment_name).order_by("-created_at")
    unfinished = newest.filter(HOLDS_NAME)
    published = unfinished.filter(pk=address.deployment_id).first() if address.deployment_id else None
    return (
        published
        or next(iter(filter_serving_deployments(unfinished[:LATEST])), None)
        or find_last_active_deployment(newest)
    )


def issue_visit_ticket(
    *, address: WebAddress, identity: Identity, user: int, login: str, now: datetime
) -> str:
    """Return a ticket with which the browser of a person enters a web address once."""
    ticket = secrets.token_urlsafe(32)
    Visit.objects.create(
        address=address,
        identity=identity,
        user=user,
        login=login,
        digest=hash_access_secret(ticket),
        created_at=now,
        expires_at=now + timedelta(seconds=NUMBERS.visit_ticket_lifetime_s),
    )
    return ticket


def redeem_visit_ticket(name: str, ticket: str) -> str:
    """Exchange a ticket for the cookie of the visit. Raises Refusal if the ticket was used or has expired."""
    now, cookie = timezone.now(), secrets.token_urlsafe(32)
    rows = Visit.objects.filter(
        address__name=name, digest=hash_access_secret(ticket), entered_at=None, expires_at__gt=now
    )
    ends = now + timedelta(seconds=NUMBERS.login_kept_s)
    if rows.update(entered_at=now, digest=hash_access_secret(cookie), expires_at=ends) != 1:
        raise Refusal("ticket_spent", "this link has been used or has expired", status=403)
    return cookie


def find_visit(name: str, cookie: str) -> Visit | None:
    """Return the visit to which a cookie belongs; None if it has ended."""
    rows = Visit.objects.select_related("address__owner", "identity")
    return rows.filter(
        address__name=name,
        digest=hash_access_secret(cookie),
        entered_at__isnull=False,
        expires_at__gt=timezone.now(),
    ).first()


def prune_visits(now: datetime) -> int:
    """Delete unused tickets and ended visits."""
    return Visit.objects.filter(expires_at__lt=now).delete()[0]
