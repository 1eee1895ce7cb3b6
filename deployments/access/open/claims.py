"""Web addresses that an ensemble has told its programs, and that its deployment therefore takes when it is stored."""

from __future__ import annotations

import hashlib
from collections.abc import Iterable
from urllib.parse import urlsplit

from django.conf import settings

from capabilities.models import Identity
from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal
from deployments.access.open.publishing import labels_of
from deployments.access.open.rules import CLAIMS, Claim, WebPort, claims_in, names_for
from deployments.access.open.visits import free_names
from deployments.models import Deployment, WebAddress
from deployments.spec.ensemble.model import Ensemble
from deployments.storage.volume.services import unfinished_called
from node.site.selectors import get_apps_domain, get_site_address


def addresses_foreseen(owner: Identity, deployment: str, ports: Iterable[WebPort]) -> dict[WebPort, Claim]:
    """Return the addresses that the ports of a deployment have, or would get now. Nothing is reserved."""
    known, claims = _known(owner, deployment), dict[WebPort, Claim]()
    for port in ports:
        if address := known.get(port):
            claims[port] = Claim(address.name, _url(address.name, address.domain))
            continue
        *short, last = _names(owner, deployment, port)
        chosen = {claim.name for claim in claims.values()}
        name = next((name for name in free_names(short) if name not in chosen), last)
        claims[port] = Claim(name, _url(name, None))
    return claims


def addresses_claim(deployment: Deployment, ensemble: Ensemble) -> None:
    """Give a deployment the addresses in its `metadata`; a new one is private. Raise Refusal if it cannot have one."""
    if not (claims := claims_in(ensemble.metadata)):
        return
    owner, labels = deployment.owner, labels_of(ensemble)
    known = _known(owner, deployment.name)
    for port, name in claims.items():
        if port.service not in labels:  # it has no copies
            continue
        place = {"owner": owner, "deployment_name": deployment.name, "allocation": labels[port.service]}
        if port not in known and name in free_names(_names(owner, deployment.name, port)):
            WebAddress.objects.bulk_create(
                [WebAddress(name=name, port=port.port, **place)], ignore_conflicts=True
            )
            known = _known(owner, deployment.name)
        if port not in known or known[port].name != name:
            raise Refusal(
                "address_taken",
                f"metadata.{CLAIMS}: port {port.port} of {port.service} cannot have the web address {name}",
                status=409,
                hint="the text was written for another name or person: fill in the template again",
            )


def refuse_second_claim(owner: Identity, name: str, ensemble: Ensemble) -> None:
    """Raise Refusal if the addresses of the ensemble lead to a deployment that has not ended."""
    if claims_in(ensemble.metadata) and unfinished_called(owner, name).exists():
        raise Refusal(
            "address_in_use",
            f"{name} has not ended, and has the same web address",
            status=409,
            hint=f"choose another name; {DMS} deploy --replace ends it first",
        )


def _known(owner: Identity, deployment: str) -> dict[WebPort, WebAddress]:
    rows = WebAddress.objects.filter(owner=owner, deployment_name=deployment, only="").order_by("-pk")
    return {WebPort(row.service, row.port): row for row in rows}


def _names(owner: Identity, deployment: str, port: WebPort) -> list[str]:
    """Return the names that a port may get. The last one is this person's own."""
    names = names_for(deployment, *port)
    digest = hashlib.sha256(ascii((owner.did, deployment, *port)).encode()).hexdigest()
    return [*names, f"{names[0]}-{digest[:8]}"]


def _url(name: str, own_domain: str | None) -> str:
    site = urlsplit(get_site_address() or f"http://localhost:{settings.DMS_PORT}")
    if host := own_domain or ((domain := get_apps_domain()) and f"{name}.{domain}"):
        return f"{site.scheme}://{host}" + (f":{site.port}" if site.port else "")
    return f"http://{name}.localhost:{settings.DMS_PORT}"
