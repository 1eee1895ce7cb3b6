"""Prepare a round of bids in which this site and another one both take part."""

from typing import Any

from node.models import Node, Onboarding
from tests.support.deployments import factories
from tests.support.deployments.fake_provider import FakeProvider
from tests.support.node.messaging import LocalSite


def offer_own_capacity(here: LocalSite) -> None:
    """Let this site have room of its own."""
    Onboarding.objects.create(
        node=here.node, cpu_centicores=100, ram_bytes=factories.GIB, disk_bytes=10 * factories.GIB
    )
    Node.objects.update(executors={"process": {"available": True, "detail": "", "hint": ""}})


def make_two_site_ensemble(here: LocalSite, there: FakeProvider, asked: dict[str, int]) -> dict[str, Any]:
    """Return an ensemble whose two nodes are on two sites, with an edge between them."""
    return {
        "allocations": {name: factories.make_allocation("service") for name in ("one", "two")},
        "nodes": {
            "n": {"allocations": ["one"], "peer": here.node.peer_id},
            "m": {"allocations": ["two"], "peer": there.peer_id},
        },
        "edges": [{"S": "n", "T": "m"} | asked],
    }
