"""Web addresses that an ensemble has told its programs, and that its deployment therefore takes when it is stored."""

import hashlib
from collections.abc import Iterable
from urllib.parse import urlsplit

from django.conf import settings

from capabilities.models import Identity
from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal
from deployments.addresses.publishing import build_service_labels
from deployments.addresses.rules import (
    CLAIMS,
    AddressClaim,
    WebPort,
    parse_address_claims,
    suggest_web_names,
)
from deployments.addresses.visits import filter_free_web_names
from deployments.ensemble.model import Ensemble
from deployments.models import Deployment, WebAddress
from deployments.volumes.services import list_unfinished_by_name
from node.site.selectors import get_apps_domain, get_site_address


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
    return [*names, f"{names[0]}-{digest[:8]}"]


def _build_url(name: str, own_domain: str | None) -> str:
    site = urlsplit(get_site_address() or f"http://localhost:{settings.DMS_PORT}")
    if host := own_domain or ((domain := get_apps_domain()) and f"{name}.{domain}"):
        return f"{site.scheme}://{host}" + (f":{site.port}" if site.port else "")
    return f"http://{name}.localhost:{settings.DMS_PORT}"
