"""An allocation may have the network of another one, such as a VPN: never another network by mistake."""

from datetime import UTC, datetime
from typing import Any

import pytest

from deployments.allocations.rules.recovery import decide_restart
from deployments.bids.rules.request import CONTAINER_OPTIONS, RequestedEnsemble
from deployments.compose.translation import translate_compose
from deployments.ensemble.parse import parse_ensemble_document
from tests.support.deployments import factories


def allocation(mode: str = "", **more: Any) -> dict[str, Any]:
    execution = {"type": "docker", "image": "app"} | ({"network_mode": mode} if mode else {})
    return factories.make_allocation("service", executor="docker", execution=execution) | more


def test_allocation_starts_after_its_network_owner_and_restarts_with_it() -> None:
    tree = factories.make_ensemble(
        {"fetch": allocation("service:vpn"), "vpn": allocation(failure_recovery="one_for_one")}
    )
    ensemble = parse_ensemble_document(tree).require_ensemble()
    assert ensemble.allocations["fetch"].depends_on == ("vpn",)
    now = datetime.now(UTC)
    for cause in ("exit_code", "engine_restarted"):
        assert decide_restart(ensemble, "vpn", cause, order=["vpn", "fetch"], past=(), now=now).names == (
            "vpn",
            "fetch",
        )
    assert CONTAINER_OPTIONS in RequestedEnsemble.from_ensemble(ensemble).nodes[0].features


@pytest.mark.parametrize(
    ("changes", "path"),
    [
        ({"fetch": allocation("service:none-such")}, "allocations.fetch.depends_on[0]"),
        (
            {"vpn": allocation("service:other"), "other": allocation()},
            "allocations.fetch.execution.network_mode",
        ),
        ({"vpn": factories.make_allocation("service")}, "allocations.fetch.execution.network_mode"),
        (
            {"fetch": allocation("service:vpn", healthcheck={"type": "tcp", "port": 1})},
            "allocations.fetch.healthcheck.type",
        ),
    ],
)
def test_invalid_network_sharing_is_refused_at_its_path(changes: dict[str, Any], path: str) -> None:
    tree = factories.make_ensemble({"fetch": allocation("service:vpn"), "vpn": allocation()} | changes)
    assert [error.path for error in parse_ensemble_document(tree).errors] == [path]


def test_a_port_belongs_to_the_owner_of_the_network() -> None:
    tree = factories.make_ensemble({"fetch": allocation("service:vpn"), "vpn": allocation()})
    tree["nodes"]["here"]["ports"] = [{"public": 0, "private": 80, "allocation": "fetch"}]
    (error,) = parse_ensemble_document(tree).errors
    assert error.hint == "write `allocation: vpn`"


COMPOSE = """
services:
  fetch: {image: app, network_mode: "%s"}
  my_vpn: {image: vpn, container_name: gluetun}
"""


@pytest.mark.parametrize(
    ("mode", "found"),
    [("service:my_vpn", "service:my-vpn"), ("container:gluetun", "service:my-vpn"), ("none", "none")],
)
def test_a_compose_file_shares_networks(mode: str, found: str) -> None:
    done = translate_compose(COMPOSE % mode)
    assert done.ensemble is not None, done.errors
    assert done.ensemble.allocations["fetch"].workload.document()["network_mode"] == found
    assert not [problem for problem in done.not_carried if "network_mode" in problem.path]


def test_a_network_outside_the_file_is_refused() -> None:
    (error,) = translate_compose(COMPOSE % "container:another").errors
    assert "which is no service of this file" in error.message
