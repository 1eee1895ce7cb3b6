"""Publishes web addresses, to everybody or by link, and claims those that an ensemble has told its programs.

Visitors without a login act with the right of the address's owner, so a published service closes when that right ends.
"""

import hashlib
import hmac
import secrets
from collections.abc import Collection, Iterable, Iterator
from contextlib import suppress
from datetime import datetime
from urllib.parse import urlsplit

from django.conf import settings
from django.db import IntegrityError, transaction
from django.db.models import Exists, OuterRef, Q

from capabilities.models import Identity
from capabilities.rules.hosts import is_loopback_host
from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal
from capabilities.rules.statements import Statement
from capabilities.services import get_api_token_key
from deployments.addresses.rules import (
    CLAIMS,
    PUBLISH,
    AddressClaim,
    WebPort,
    hash_access_secret,
    parse_address_claims,
    parse_custom_domain,
    suggest_web_names,
)
from deployments.addresses.selectors import Publication, is_address_public, query_web_addresses
from deployments.addresses.services import revoke_service_tokens
from deployments.addresses.visits import filter_free_web_names, filter_permitted_web_names
from deployments.ensemble.manifest import format_manifest_key
from deployments.ensemble.model import Ensemble
from deployments.ensemble.parse import parse_ensemble
from deployments.models import EXPECTED_TO_RUN, Access, Deployment, ServiceToken, Version, WebAddress
from deployments.rules.events import EventKind
from deployments.selectors import describe_access_denial
from deployments.services.succession import list_same_name_deployments, list_successor_ids
from deployments.services.timeline import broadcast_deployment_change, record_timeline_event
from deployments.sharing.teams import broadcast_rights_change
from deployments.statements.access import (
    DomainNotInherited,
    PublicationEnded,
    PublicationInherited,
    PublicationNotAllowed,
    PublicationStaysWithOther,
    ServiceTokensInherited,
)
from deployments.versions.selectors import load_version_ensemble
from deployments.volumes.services import list_unfinished_by_name
from node.site.selectors import get_apps_domain, get_site_address, list_own_hostnames


def publish_address(
    address: WebAddress, deployment: Deployment, access: str, *, by: Identity, link_ends_at: datetime | None
) -> str:
    """Set who may open the deployment at the address. For `link`, return the secret of a new link; former links end."""
    link = secrets.token_urlsafe(32) if access == Access.LINK else ""
    address.access, address.link_digest = access, hash_access_secret(link) if link else ""
    address.link_ends_at = link_ends_at if link else None
    address.deployment, address.published_by = (None, None) if access == Access.LOGIN else (deployment, by)
    address.made_with = get_api_token_key(by) if link else ""
    address.save(
        update_fields=["access", "link_digest", "link_ends_at", "deployment", "published_by", "made_with"]
    )
    broadcast_rights_change(Identity.objects.filter(pk=address.owner_id))
    broadcast_deployment_change(deployment)
    return link


def allows_anonymous_visit(address: WebAddress, deployment_id: str | None, link: str, now: datetime) -> bool:
    """Say whether a visitor without a login may open the deployment, perhaps with the secret of a link."""
    if address.deployment_id != deployment_id or not is_address_public(address, now):
        return False
    return address.access == Access.EVERYBODY or hmac.compare_digest(
        hash_access_secret(link), address.link_digest
    )


def transfer_publications(
    new: Deployment, ensemble: Ensemble, predecessors: Collection[str], now: datetime
) -> None:
    """Move the publications and service tokens of the deployments that `new` has replaced, and say so on its timeline.

    Only a replacement inherits. A deployment that merely has the name of another one stays private.
    """
    if WebAddress.objects.filter(owner=new.owner, deployment_name=new.name).exists():
        _move_service_tokens(new, ensemble, predecessors, now)
        _move_publications(new, ensemble, predecessors, now)


def reclaim_publications(old: Deployment, ensemble: Ensemble, now: datetime) -> None:
    """Give a deployment that starts again the publications and service tokens that its ended successors took."""
    ended = Deployment.objects.filter(pk__in=list_successor_ids(old)).exclude(EXPECTED_TO_RUN)

    def list_heirs(event: type[Statement]) -> list[str]:
        return list(ended.filter(events__code=event.code).values_list("pk", flat=True))

    if heirs := list_heirs(ServiceTokensInherited):
        _move_service_tokens(old, ensemble, heirs, now)
    if heirs := list_heirs(PublicationInherited):
        _move_publications(old, ensemble, heirs, now)


def start_without_publications(new: Deployment, ensemble: Ensemble, now: datetime) -> None:
    """Keep a deployment that replaces none apart from what was set up for others of its name, and say so.

    A domain belongs to the address, which `new` takes over, so it ends. It stays if the ensemble has told its programs
    that address.
    """
    addresses = list(WebAddress.objects.filter(owner=new.owner, deployment_name=new.name, only=""))
    if not addresses:
        return
    _move_publications(new, ensemble, (), now)
    claimed = parse_address_claims(ensemble.metadata).values()
    with_domain = [address for address in addresses if address.domain and address.name not in claimed]
    if with_domain and not list_same_name_deployments(new.owner, new.name).exclude(pk=new.pk).exists():
        for address in with_domain:
            record_timeline_event(new, EventKind.NOTICE, DomainNotInherited(str(address.domain)))
            set_custom_domain(address, "")


def _move_service_tokens(
    new: Deployment, ensemble: Ensemble, sources: Collection[str], now: datetime
) -> None:
    tokens = ServiceToken.objects.filter(deployment__in=sources, address__only="", expires_at__gt=now)
    names = build_service_labels(ensemble)
    if moved := [token.pk for token in tokens.select_related("address") if token.address.service in names]:
        ServiceToken.objects.filter(pk__in=moved).update(deployment=new)
        record_timeline_event(new, EventKind.NOTICE, ServiceTokensInherited())


def _move_publications(new: Deployment, ensemble: Ensemble, sources: Collection[str], now: datetime) -> None:
    """Move the publications of `sources`, and name those that stay. The publisher must be allowed to publish `new`."""
    for address, old, publisher in _iter_former_publications(new, ensemble, now):
        service, port = address.service, address.port
        if old.pk not in sources:
            record_timeline_event(new, EventKind.NOTICE, PublicationStaysWithOther(service, port, str(old)))
        elif describe_access_denial(publisher, new, PUBLISH):
            record_timeline_event(new, EventKind.NOTICE, PublicationNotAllowed(service, port, str(publisher)))
        else:
            WebAddress.objects.filter(pk=address.pk).update(deployment=new)
            event = PublicationInherited(service, port, address.link_ends_at, on_demand=ensemble.on_demand)
            record_timeline_event(new, EventKind.NOTICE, event, public=True)


def list_inherited_publications(new: Deployment, ensemble: Ensemble, now: datetime) -> list[Publication]:
    """Return the publications that will move to a deployment when its predecessors have ended."""
    inherited = _iter_former_publications(new, ensemble, now) if new.predecessors else ()
    return [
        Publication.from_address(address)
        for address, old, by in inherited
        if old.pk in new.predecessors and not describe_access_denial(by, new, PUBLISH)
    ]


def _iter_former_publications(
    new: Deployment, ensemble: Ensemble, now: datetime
) -> Iterator[tuple[WebAddress, Deployment, Identity]]:
    """Yield the public addresses of its name that fit the ensemble, each with its deployment and its publisher."""
    names = build_service_labels(ensemble)
    rows = query_web_addresses().filter(
        owner=new.owner, deployment_name=new.name, only="", deployment__isnull=False
    )
    for address in rows.exclude(deployment=new):
        old, publisher = address.deployment, address.published_by
        if old and publisher and address.service in names and is_address_public(address, now):
            yield address, old, publisher


def build_service_labels(ensemble: Ensemble) -> dict[str, str]:
    """Return `node.name` for the names of all allocations and services. A service is where its first copy is."""
    labels: dict[str, str] = {}
    for node in ensemble.nodes.values():
        for name in node.allocations:
            for alias in (name, ensemble.allocations[name].service):
                labels.setdefault(alias, format_manifest_key(node.name, alias))
    return labels


def sync_publications(deployment: Deployment) -> None:
    """End the publications and tokens of the services that a deployment has dropped; one with 0 replicas keeps them.

    Otherwise a later service of the same name would be open at once.
    """
    labels = build_service_labels(load_version_ensemble(deployment.version_id))
    tokens = ServiceToken.objects.filter(deployment=deployment)
    for address in query_web_addresses().filter(
        Q(deployment=deployment) | Q(pk__in=tokens.values("address"))
    ):
        if label := labels.get(address.service):
            if label != address.allocation:
                with suppress(IntegrityError), transaction.atomic():  # it may have had that name before
                    WebAddress.objects.filter(pk=address.pk).update(allocation=label)
            continue
        written = parse_ensemble(
            Version.objects.values_list("source", flat=True).get(pk=deployment.version_id), stored=True
        ).written
        if written is not None and address.service in written.allocations:
            continue
        revoke_service_tokens(tokens.filter(address=address))
        if address.deployment_id == deployment.pk:
            publish_address(address, deployment, Access.LOGIN, by=address.owner, link_ends_at=None)
            record_timeline_event(
                deployment, EventKind.PUBLISH, PublicationEnded(address.service, address.port)
            )


def delete_publications(deleted: Iterable[Deployment]) -> None:
    """End the publications and tokens of deleted deployments. A domain goes with the last one of its name."""
    rows = list(deleted)
    revoke_service_tokens(ServiceToken.objects.filter(deployment__in=rows))
    WebAddress.objects.filter(deployment__in=rows).update(
        access=Access.LOGIN, link_digest="", link_ends_at=None, deployment=None, published_by=None
    )
    left = Deployment.objects.filter(
        owner=OuterRef("owner"), name=OuterRef("deployment_name"), delete_wanted=False
    )
    named = WebAddress.objects.filter(domain__isnull=False, owner__in={row.owner_id for row in rows})
    named.filter(Q(only__in=[row.pk for row in rows]) | ~Exists(left)).update(domain=None)


def set_custom_domain(address: WebAddress, domain: str) -> None:
    """Give the address a host name of its own, or take it away; Refusal if the name is not free."""
    name = parse_custom_domain(domain) if domain else None
    below = (f".{get_apps_domain() or 'localhost'}", ".localhost")
    if name is not None and (
        name in list_own_hostnames() or is_loopback_host(name) or f".{name}".endswith(below)
    ):
        raise Refusal(
            "domain_taken",
            f"{name} belongs to the site itself",
            status=409,
            hint="give a name that leads to this site and that it does not use",
        )
    address.domain = name
    try:
        with transaction.atomic():
            address.save(update_fields=["domain"])
    except IntegrityError:
        raise Refusal("domain_taken", f"{name} is the domain of another service", status=409) from None


def list_custom_domains() -> dict[str, str]:
    """Return the names of the addresses that have a domain, by domain."""
    rows = WebAddress.objects.exclude(domain=None).values_list("domain", "name")
    return {domain: name for domain, name in rows if domain}


def predict_web_addresses(
    owner: Identity, deployment: str, ports: Iterable[WebPort]
) -> dict[WebPort, AddressClaim]:
    """Return the addresses that the ports of a deployment have, or would get now. Nothing is reserved."""
    existing, claims = _load_addresses(owner, deployment), dict[WebPort, AddressClaim]()
    for port in ports:
        if address := existing.get(port):
            claims[port] = AddressClaim(address.name, _build_url(address.name, address.domain))
            continue
        *short, last = _list_candidate_names(owner, deployment, port)
        chosen = {claim.name for claim in claims.values()}
        name = next((name for name in filter_free_web_names(short) if name not in chosen), last)
        claims[port] = AddressClaim(name, _build_url(name, None))
    return claims


def build_web_origin_pattern() -> str:
    """Return the pattern of the web addresses that the site gives to services, such as `https://*.apps.example.org`."""
    return _build_url("*", None)


def build_web_host_patterns() -> str:
    """Return the hosts of the site's requests to services, with commas. Service tokens work at its own address."""
    hosts = (urlsplit(url).hostname for url in (build_web_origin_pattern(), get_site_address() or ""))
    return ",".join(f"{host},{host}:*" for host in hosts if host)


def claim_web_addresses(deployment: Deployment, ensemble: Ensemble) -> None:
    """Give a deployment the addresses in its `metadata`; a new one is private. Raise Refusal if it cannot have one."""
    if not (claims := parse_address_claims(ensemble.metadata)):
        return
    owner, labels = deployment.owner, build_service_labels(ensemble)
    existing = _load_addresses(owner, deployment.name)
    for port, name in claims.items():
        if port.service not in labels:  # it has no copies
            continue
        place = {"owner": owner, "deployment_name": deployment.name, "allocation": labels[port.service]}
        if port not in existing and name in filter_free_web_names(
            _list_candidate_names(owner, deployment.name, port)
        ):
            WebAddress.objects.bulk_create(
                [WebAddress(name=name, port=port.port, **place)], ignore_conflicts=True
            )
            existing = _load_addresses(owner, deployment.name)
        if port not in existing or existing[port].name != name:
            raise Refusal(
                "address_taken",
                f"metadata.{CLAIMS}: port {port.port} of {port.service} cannot have the web address {name}",
                status=409,
                hint="the text was written for another name or person: fill in the template again",
            )


def require_unclaimed_addresses(owner: Identity, name: str, ensemble: Ensemble) -> None:
    """Raise Refusal if the addresses of the ensemble lead to a deployment that has not ended."""
    if parse_address_claims(ensemble.metadata) and list_unfinished_by_name(owner, name).exists():
        raise Refusal(
            "address_in_use",
            f"{name} has not ended, and has the same web address",
            status=409,
            hint=f"choose another name; {DMS} deploy --replace ends it first",
        )


def _load_addresses(owner: Identity, deployment: str) -> dict[WebPort, WebAddress]:
    rows = WebAddress.objects.filter(owner=owner, deployment_name=deployment, only="").order_by("-pk")
    return {WebPort(row.service, row.port): row for row in rows}


def _list_candidate_names(owner: Identity, deployment: str, port: WebPort) -> list[str]:
    """Return the names that a port may get. The last one is this person's own."""
    names = suggest_web_names(deployment, *port)
    digest = hashlib.sha256(ascii((owner.did, deployment, *port)).encode()).hexdigest()
    return [*filter_permitted_web_names(owner, names), f"{names[0]}-{digest[:8]}"]


def _build_url(name: str, own_domain: str | None) -> str:
    site = urlsplit(get_site_address() or f"http://localhost:{settings.DMS_PORT}")
    if host := own_domain or ((domain := get_apps_domain()) and f"{name}.{domain}"):
        return f"{site.scheme}://{host}" + (f":{site.port}" if site.port else "")
    return f"http://{name}.localhost:{settings.DMS_PORT}"
