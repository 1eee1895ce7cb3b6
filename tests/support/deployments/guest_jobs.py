"""Guests of both kinds and their work: a site asks for bids and commits, and an account submits."""

from copy import deepcopy
from itertools import count
from typing import Any

from django.utils import timezone

from capabilities.models import Identity
from deployments.bids.rules.request import RequestedEnsemble
from deployments.engine.advance import deployment_advance
from deployments.models import Allocation, Bid, Deployment
from deployments.remote.services.bids import respond_to_bid_request
from deployments.rules.reasons import ReasonLine
from node.machines.services.ledger import release_reservations
from node.models import Peer
from node.selectors import host_node
from tests.support.deployments import factories
from tests.support.deployments.fake_orchestrator import allocate, commit
from tests.support.guest_accounts import make_guest_account

NUMBERS = count(1)


def create_known_site(name: str, **values: Any) -> Identity:
    """Return the identity of a known site."""
    made = factories.make_owner(name)
    made.kind = Identity.Kind.PEER
    made.save()
    Peer.objects.create(did=made.did, name=name, via=Peer.Via.INVITED, **values)
    return made


def create_guest(kind: str, name: str = "lab") -> Identity:
    """Return a known site or a guest account. `kind` comes from the fixture `guest_kind`."""
    return make_guest_account(name) if kind == Identity.Kind.GUEST else create_known_site(name)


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
    """Return the deployment of a guest's ensemble, whose instances are starting."""
    if not guest.is_guest_account:
        return commit_bid(guest, tree, request_bid(guest, tree), **environment)
    tree = deepcopy(tree)
    for allocation in tree["allocations"].values() if environment else ():
        allocation["execution"]["environment"] = [f"{name}={value}" for name, value in environment.items()]
    deployment = factories.submit_ensemble(host_node(), guest, tree)
    assert deployment_advance(deployment.pk) == "Provisioning"
    return Deployment.objects.get(pk=deployment.pk)


def run_job(guest: Identity, tree: dict[str, Any]) -> Allocation:
    """Return the running instance of a guest's ensemble with one allocation."""
    deployment = get_job(guest, tree)
    factories.started(deployment.instances.get())
    deployment_advance(deployment.pk)
    return Allocation.objects.get(deployment=deployment)


def list_decline_reasons(guest: Identity, tree: dict[str, Any]) -> list[ReasonLine]:
    """Return why this site's only node does not bid for a guest's ensemble."""
    if not guest.is_guest_account:
        return request_bid(guest, tree).reasons
    deployment = factories.submit_ensemble(host_node(), guest, tree)
    if deployment_advance(deployment.pk) == "Provisioning":
        # A bid takes no capacity.
        release_reservations(list(deployment.instances.values_list("pk", flat=True)))
    return Bid.objects.filter(request__deployment=deployment).latest("pk").reasons
