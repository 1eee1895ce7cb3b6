"""What a workload may use beyond its reservation, and which one ends when memory runs out."""

import json

import pytest

from deployments.bids.rules.request import to_ledger_resources
from deployments.ensemble.document import serialize_ensemble
from deployments.ensemble.parse import parse_ensemble, parse_ensemble_document
from deployments.rules.limits import choose_overusers_to_stop, compute_resource_limits
from node.machines.rules.resources import Resources
from tests.support.deployments import factories

RESERVED = Resources(100, 1 << 30, 2 << 30)
OFFERED = Resources(800, 8 << 30, 16 << 30)


@pytest.mark.parametrize(
    ("details", "most"),
    [
        ({}, RESERVED),
        ({"ram": {"limit": "offer"}}, Resources(100, 8 << 30, 2 << 30)),
        ({"ram": {"limit": 4 << 30}, "disk": {"limit": 3 << 30}}, Resources(100, 4 << 30, 3 << 30)),
        ({"cpu": {"limit": 2}}, Resources(200, 1 << 30, 2 << 30)),
        # More than the node offers, and less than the allocation reserves.
        ({"ram": {"limit": 99 << 30}, "disk": {"limit": 1}}, Resources(100, 8 << 30, 2 << 30)),
    ],
)
def test_a_limit_lies_between_the_reservation_and_the_offer(details: dict, most: Resources) -> None:
    assert compute_resource_limits(details, RESERVED, OFFERED) == most


@pytest.mark.parametrize(
    ("used", "offered", "ends"),
    [
        ({"a": 5, "b": 3}, 8, []),
        ({"a": 5, "b": 4}, 8, ["a"]),
        ({"a": 5, "b": 9}, 8, ["b"]),
        ({"a": 9, "b": 9}, 8, ["a", "b"]),
        ({"a": 2, "b": 2}, 3, []),
    ],
)
def test_workload_furthest_over_its_reservation_is_stopped(used: dict, offered: int, ends: list[str]) -> None:
    assert choose_overusers_to_stop(used, {"a": 2, "b": 3}, offered) == ends


@pytest.mark.parametrize(
    ("disk", "fault"),
    [
        ({"size": 0, "limit": "offer"}, ""),
        ({"size": 0, "limit": "1GiB"}, ""),
        ({"size": 0}, "size must be positive"),
        ({"size": 0, "limit": 0}, "the limit is below what is reserved"),
    ],
)
def test_a_workload_with_a_limit_needs_no_disk_of_its_own(disk: dict, fault: str) -> None:
    resources = {"cpu": {"cores": 1}, "ram": {"size": 1}, "disk": disk}
    tree = factories.make_ensemble({"one": factories.make_allocation(resources=resources)})
    parsed = parse_ensemble(json.dumps(tree))
    assert [problem.message for problem in parsed.errors] == ([fault] if fault else [])
    if not fault:
        # Other sites read it back from the form in which it is sent.
        again = parse_ensemble_document(serialize_ensemble(parsed.require_ensemble())).require_ensemble()
        assert to_ledger_resources(again.allocations["one"].resources).disk_bytes == 0
