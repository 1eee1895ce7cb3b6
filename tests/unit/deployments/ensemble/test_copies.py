"""`replicas` makes copies of an allocation, and everything that named it follows."""

import json
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from deployments.compose.translation import translate_compose
from deployments.ensemble.document import serialize_ensemble
from deployments.ensemble.model import EdgeSpec, Ensemble
from deployments.ensemble.parse import parse_ensemble, parse_ensemble_document
from deployments.ensemble.replica_expansion import (
    adopt_running_names,
    group_by_service,
    list_spread_node_groups,
)
from deployments.rules.versions import build_desired_allocations
from tests.support.deployments import factories

pytestmark = pytest.mark.ci


def container(mode: str = "", **more: Any) -> dict[str, Any]:
    execution = {"type": "docker", "image": "app"} | ({"network_mode": mode} if mode else {})
    return factories.make_allocation("service", executor="docker", execution=execution) | more


def shop(replicas: object, *, public: int | None = None, web: Any = None, **others: Any) -> dict[str, Any]:
    tree = factories.make_ensemble({"web": container(replicas=replicas, **(web or {})), **others})
    if public is not None:
        tree["nodes"]["here"]["ports"] = [{"public": public, "private": 80, "allocation": "web"}]
    return tree


def read(tree: dict[str, Any]) -> Ensemble:
    """Return the ensemble, which a provider must accept as it is."""
    ensemble = parse_ensemble(json.dumps(tree)).require_ensemble()
    assert parse_ensemble_document(serialize_ensemble(ensemble)).require_ensemble() == ensemble
    return ensemble


def ports(ensemble: Ensemble) -> list[tuple[str, int]]:
    return [(port.allocation, port.public) for node in ensemble.nodes.values() for port in node.ports]


def test_dependencies_supervisors_and_shared_networks_refer_to_the_replicas() -> None:
    tree = shop(2, proxy=container(depends_on=["web"]), spy=container("service:web"))
    ensemble = read(tree | {"supervisor": {"children": [{"strategy": "AllForOne", "allocations": ["web"]}]}})
    assert ensemble.nodes["here"].allocations == ("web-1", "web-2", "proxy", "spy")
    assert ensemble.allocations["proxy"].depends_on == ("web-1", "web-2")
    assert ensemble.allocations["spy"].network_owner == "web-1"
    assert ensemble.supervisor and ensemble.supervisor.children[0].allocations == ("web-1", "web-2")


def test_service_name_is_an_alias_of_each_replica() -> None:
    check = {"type": "http", "endpoint": "http://shop.example/health"}
    copy = read(shop(2, web={"dns_name": "shop.example", "healthcheck": check})).allocations["web-2"]
    assert (copy.dns_name, copy.workload.document()["network_aliases"]) == (
        "shop-2.example",
        ["shop.example"],
    )


def test_replica_skips_names_that_are_already_taken() -> None:
    assert [*read(shop(2, **{"WEB-1": container()})).allocations] == ["web-2", "web-3", "WEB-1"]


def test_replicas_share_the_public_port_of_their_balancer() -> None:
    assert ports(read(shop(2, public=20001))) == [("web-1", 20001), ("web-2", 20001)]


def test_without_a_balancer_only_the_first_replica_has_the_fixed_port() -> None:
    first = [("web-1", 20001), ("web-2", 0)]
    assert ports(read(shop(2, public=20001, web={"type": "task"}))) == first


def test_service_with_zero_replicas_is_removed_entirely() -> None:
    ensemble = read(shop(0, public=20001, proxy=container(depends_on=["web"])))
    assert ensemble == read(factories.make_ensemble({"proxy": container()}))


@pytest.mark.parametrize(
    ("tree", "path"),
    [
        (shop(-1), "allocations.web.replicas"),
        (shop(101), "allocations.web.replicas"),
        (shop("many"), "allocations.web.replicas"),
        (shop(0), "allocations"),
        (shop(0, spy=container("service:web")), "allocations.web.replicas"),
        (shop(2, web={"copy_of": "shop"}), "allocations.web.replicas"),
        (shop(2, web={"spread": True, "depends_on": ["db"]}, db=container()), "allocations.web.spread"),
        (shop(100, **{f"s{n}": container(replicas=100) for n in range(500)}), "allocations.s9.replicas"),
        (shop(100, web={"results": ["out"] * 6000}), "allocations.web"),
    ],
)
def test_invalid_replica_settings_are_refused_with_path_and_line(tree: dict[str, Any], path: str) -> None:
    (error,) = parse_ensemble(json.dumps(tree)).errors
    assert (error.path, error.line) == (path, 1)


def test_spread_replicas_get_nodes_with_the_constraints_of_the_first() -> None:
    tree = shop(2, public=20001, web={"spread": True}, proxy=container(depends_on=["web"]), far=container())
    tree["nodes"]["here"] |= {"allocations": ["web", "proxy"], "peer": "P", "failure_recovery": "redeploy"}
    tree["nodes"]["there"] = {"allocations": ["far"]}
    tree["edges"] = [{"edges": ["here", "there"], "rtt": 5}]
    ensemble = read(tree)
    own = ensemble.nodes["web-2"]
    assert (own.allocations, own.peer, own.failure_recovery) == (("web-2",), "", "redeploy")
    assert [port.public for port in own.ports] == [20001]
    assert EdgeSpec("web-2", "there", 5) in ensemble.edges
    assert list_spread_node_groups(ensemble) == [["here", "web-2"]]
    assert ensemble.allocations["proxy"].depends_on == ("web-1",)


def test_compose_file_supports_the_same_replica_fields() -> None:
    done = translate_compose(
        "services: {web: {image: a, scale: 2, x-dms: {spread: true}}, idle: {image: a, scale: 0}}"
    )
    assert done.ensemble and done.text and "replicas: 0" in done.text
    assert {name: node.allocations for name, node in done.ensemble.nodes.items()} == {
        "node1": ("web-1",),
        "web-2": ("web-2",),
    }


@settings(derandomize=True, max_examples=60, deadline=None)
@given(
    counts=st.lists(st.integers(1, 4), min_size=2, max_size=5),
    web=st.fixed_dictionaries({}, optional={"dns_name": st.just("a-1.example"), "spread": st.booleans()}),
    public=st.sampled_from([None, 0, 20001]),
)
def test_changing_the_replica_count_leaves_remaining_replicas_unchanged(
    counts: list[int], web: Any, public: int | None
) -> None:
    def version(count: int) -> Ensemble:
        return read(shop(count, public=public, web=web, proxy=container(depends_on=["web"])))

    running = version(counts[0])
    for count in counts[1:]:
        new = adopt_running_names(version(count), running)
        assert parse_ensemble_document(serialize_ensemble(new)).require_ensemble() == new
        before, after = build_desired_allocations(running), build_desired_allocations(new)
        first, *others = group_by_service(running)["web"]
        assert len(after) == count + 1
        assert len(before.keys() & after.keys()) == min(count, 1 + len(others)) + 1
        changed = {name for name in before.keys() & after.keys() if before[name].hash != after[name].hash}
        # Only a front can hold a fixed port for several copies, and a container cannot hand it over.
        gives_port = public and count > 1 and not first.is_load_balanced
        assert changed == ({first.name} if gives_port else set())
        running = new
