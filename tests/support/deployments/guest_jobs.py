"""Another site that asks this one for bids and commits work here."""

from itertools import count
from typing import Any

from django.utils import timezone

from capabilities.models import Identity
from deployments.bids.rules.request import RequestedEnsemble
from deployments.models import Bid, Deployment
from deployments.remote.services.bids import respond_to_bid_request
from node.models import Peer
from tests.support.deployments import factories
from tests.support.deployments.fake_orchestrator import allocate, commit

NUMBERS = count(1)


def create_known_site(name: str, **values: Any) -> Identity:
    """Return the identity of a known site."""
    made = factories.make_owner(name)
    made.kind = Identity.Kind.PEER
    made.save()
    Peer.objects.create(did=made.did, name=name, via=Peer.Via.INVITED, **values)
    return made


def make_container_ensemble(*ports: dict[str, Any], **root: Any) -> dict[str, Any]:
    """Return an ensemble of one container with these public ports."""
    execution = {"type": "docker", "image": "x:1"}
    tree = factories.make_ensemble(
        {"web": factories.make_allocation("service", executor="docker", execution=execution)}, **root
    )
    if ports:
        tree["nodes"]["here"]["ports"] = [{"allocation": "web", **port} for port in ports]
    return tree


def request_bid(guest: Identity, tree: dict[str, Any]) -> Bid:
    """Return this site's answer to a bid request."""
    ensemble, _ = factories.parse_or_refuse(tree)
    respond_to_bid_request(
        guest, RequestedEnsemble.from_ensemble(ensemble).document(f"{next(NUMBERS):064x}", 1), timezone.now()
    )
    return Bid.objects.latest("pk")


def commit_bid(guest: Identity, tree: dict[str, Any], offer: Bid, **environment: str) -> Deployment:
    """Commit what was bid for, and start it with the variables that the guest's site tells."""
    key = offer.request.ensemble_id
    commit(guest, offer.node, tree, key=key)
    allocate(guest, key=key, environment=environment)
    return Deployment.objects.get(pk=key)


def get_job(guest: Identity, tree: dict[str, Any], **environment: str) -> Deployment:
    """Return the job of a guest's ensemble."""
    return commit_bid(guest, tree, request_bid(guest, tree), **environment)
