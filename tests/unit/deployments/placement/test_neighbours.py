"""At the commit of an update, a new instance keeps its ports and learns which outdated ones are in its way."""

from datetime import timedelta
from typing import Any

import pytest
from django.utils import timezone

from deployments.engine.advance import deployment_advance
from deployments.models import Allocation, Deployment
from deployments.placement.commit import NO_CAPACITY, PORT, VOLUME
from deployments.queue.services.turns import forecast_releases, load_holdings
from deployments.quotas.services import set_quota
from deployments.updates.preview import preview_update_fit
from node.machines.services import ledger
from node.models import PortReservation, Reservation
from node.outside import OUTSIDE
from tests.support.deployments import factories
from tests.support.deployments.updates import (
    change_ensemble,
    make_service,
    make_service_ensemble,
    run_until_settled,
    run_worker_step,
)

pytestmark = [pytest.mark.ci, pytest.mark.django_db]
DATA = [{"type": "local", "src": "data", "mount_destination": "/data"}]
FIRST = {"order": "start-first"}


@pytest.fixture(autouse=True)
def no_probe(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(OUTSIDE, "probe", None)


def running(**services: dict[str, Any]) -> Deployment:
    row = factories.submit_ensemble(
        factories.make_node(), factories.make_owner(), make_service_ensemble(**services)
    )
    run_until_settled(row)
    return row


def standing_by(row: Deployment, canary: int = 0, **services: dict[str, Any]) -> dict[str, Allocation]:
    """Change the deployment; return its new instances by name. The dry run must have foreseen their gaps."""
    row.refresh_from_db()
    fit = preview_update_fit(
        row, factories.parse_or_refuse(make_service_ensemble(**services))[0], None, timezone.now()
    )
    change_ensemble(row, make_service_ensemble(**services), canary=canary)
    deployment_advance(row.pk)
    new = {one.name: one for one in row.instances.filter(desired="standby")}
    if not canary:
        assert (fit.fits, set(fit.gaps)) == (True, {name for one in new.values() for name in one.blocked_by})
    return new


def ways(rows: dict[str, Allocation]) -> dict[str, tuple[list[str], str]]:
    return {name: (row.blocked_by, row.blocked_reason) for name, row in rows.items()}


def public(row: Deployment) -> dict[str, list[int]]:
    return {one.name: [port.public for port in one.bindings] for one in row.allocations.all()}


def finished(row: Deployment) -> None:
    """Play the update to its end, and check that it is done and the ledger has just what runs."""
    run_until_settled(row)
    assert (row.status, row.updates.latest("created_at").state) == ("Running", "done")
    keys = set(row.allocations.values_list("pk", flat=True))
    assert set(Reservation.objects.filter(state="allocated").values_list("allocation_id", flat=True)) == keys
    assert Reservation.objects.count() == len(keys)
    held = PortReservation.objects.filter(is_waiting=False).values_list("port", flat=True)
    assert sorted(held) == sorted({port for ports in public(row).values() for port in ports})


def test_update_waits_for_nothing_on_a_node_with_capacity_for_both_versions() -> None:
    row = running(web=make_service(1, cores=1))
    assert ways(standing_by(row, web=make_service(2, cores=1))) == {"web": ([], "")}
    finished(row)


def test_capacity_of_an_ending_instance_lets_the_next_update_avoid_downtime() -> None:
    row = running(web=make_service(1, cores=1))
    standing_by(row, web=make_service(2, cores=1))
    while row.allocations.get().round == 1:
        assert run_worker_step(row)
        deployment_advance(row.pk)
    assert Reservation.objects.count() == 2
    assert ways(standing_by(row, web=make_service(3, cores=1))) == {"web": ([], "")}
    finished(row)


def test_dry_run_reports_the_shortage_beside_unchanged_instances() -> None:
    row = running(db=make_service(cores=1), web=make_service(cores=0.5))
    larger = factories.parse_or_refuse(
        make_service_ensemble(db=make_service(cores=1), web=make_service(cores=1.5))
    )[0]
    fit = preview_update_fit(row, larger, None, timezone.now())
    assert (fit.fits, fit.reasons[0]["message"]) == (False, "cpu: 1.5 cores needed, 1 core available")


@pytest.mark.parametrize("port", [0, 20_000])
def test_replicas_share_their_port_through_scaling_and_updates(port: int) -> None:
    row = running(web=make_service(1, ports=[port], replicas=2))
    [number] = public(row)["web-1"]
    for version, count in ((1, 3), (2, 3), (3, 2)):
        new = standing_by(row, web=make_service(version, ports=[port], replicas=count))
        assert not any(one.blocked_by for one in new.values())
        finished(row)
        assert list(public(row).values()) == [[number]] * count


def test_update_succeeds_on_a_full_node_with_a_full_quota() -> None:
    row = running(web=make_service(1, cores=2))
    set_quota(row.owner, {"cpu_centicores": 200, "deployments": 1})
    assert ways(standing_by(row, web=make_service(2, cores=2))) == {"web": (["web"], NO_CAPACITY)}
    finished(row)


def test_one_service_grows_while_another_shrinks() -> None:
    row = running(a=make_service(cores=0.5), b=make_service(cores=1.5, depends_on=["a"]))
    new = standing_by(row, a=make_service(cores=1.5), b=make_service(cores=0.5, depends_on=["a"]))
    assert new["a"].blocked_by == ["a", "b"]
    finished(row)


def test_two_services_swap_their_ports() -> None:
    row = running(a=make_service(ports=[20_000]), b=make_service(ports=[20_001]))
    new = standing_by(row, a=make_service(ports=[20_001]), b=make_service(ports=[20_000]))
    assert ("b" in new["a"].blocked_by, "a" in new["b"].blocked_by) == (True, True)
    finished(row)
    assert public(row) == {"a": [20_001], "b": [20_000]}


def test_dynamic_port_keeps_its_number_across_an_update() -> None:
    row = running(web=make_service(1, ports=[0]))
    PortReservation.objects.update(port=20_123)
    Allocation.objects.update(ports=[{"public": 20_123, "private": 80, "protocol": "tcp"}])
    assert ways(standing_by(row, web=make_service(2, ports=[0]))) == {"web": (["web"], PORT)}
    finished(row)
    assert public(row) == {"web": [20_123]}


@pytest.mark.parametrize("port", [0, 20_000])
def test_update_does_not_wait_for_the_port_of_its_own_balancer(port: int) -> None:
    row = running(web=make_service(1, ports=[port], update=FIRST))
    before = public(row)
    assert ways(standing_by(row, web=make_service(2, ports=[port], update=FIRST))) == {"web": ([], "")}
    finished(row)
    assert public(row) == before


def test_update_waits_for_a_port_held_by_another_balancer() -> None:
    row = running(web=make_service(ports=[20_000], update=FIRST))
    assert ways(standing_by(row, api=make_service(ports=[20_000], update=FIRST))) == {"api": (["web"], PORT)}
    finished(row)


def test_update_does_not_affect_an_allocation_with_the_same_port_on_another_protocol() -> None:
    def both(version: int) -> dict[str, Any]:
        made = make_service_ensemble(a=make_service(ports=[20_000]), b=make_service(version, ports=[20_000]))
        made["nodes"]["here"]["ports"][1]["protocol"] = "udp"
        return made

    row = factories.submit_ensemble(factories.make_node(), factories.make_owner(), both(1))
    run_until_settled(row)
    change_ensemble(row, both(2))
    finished(row)


def test_a_renamed_service_waits_for_the_writer_of_its_volume() -> None:
    row = running(db=make_service(volume=DATA))
    assert ways(standing_by(row, postgres=make_service(volume=DATA, update=FIRST))) == {
        "postgres": (["db"], VOLUME)
    }
    finished(row)


def test_services_that_are_meant_to_share_a_volume_do_not_wait_for_each_other() -> None:
    row = running(a=make_service(1, volume=DATA), b=make_service(1, volume=DATA))
    new = standing_by(row, a=make_service(2, volume=DATA), b=make_service(2, volume=DATA))
    assert ways(new) == {"a": (["a"], VOLUME), "b": (["b"], VOLUME)}


@pytest.mark.parametrize(("more", "way"), [({}, (["db"], VOLUME)), ({"update": FIRST}, ([], ""))])
def test_unnamed_volume_has_one_writer_unless_the_update_order_allows_overlap(
    more: dict[str, Any], way: tuple[list[str], str]
) -> None:
    row = running(db=make_service(1))
    old = Allocation.objects.get()
    unnamed = {"type": "local", "src": "db_1234", "mount_destination": "/data", "unnamed": True}
    Allocation.objects.update(spec=old.spec | {"volume": [unnamed]})
    assert ways(standing_by(row, db=make_service(2, **more))) == {"db": way}


def test_instances_held_back_by_a_canary_lend_no_capacity() -> None:
    row = running(a=make_service(cores=0.5), b=make_service(cores=1.5))
    assert not standing_by(row, canary=1, a=make_service(cores=1.5), b=make_service(cores=0.5))
    assert row.instances.filter(status="running", desired="run").count() == 2


def test_instance_is_placed_again_if_the_instance_it_waits_for_is_kept() -> None:
    row = running(a=make_service(cores=0.5), b=make_service(cores=1))
    assert standing_by(row, a=make_service(cores=0.5), c=make_service(cores=1))["c"].blocked_by == ["b"]
    assert standing_by(row, b=make_service(cores=1), c=make_service(cores=1))["c"].blocked_by == ["a"]
    finished(row)


def test_queue_forecast_counts_the_capacity_of_an_update_once() -> None:
    limit = {"max_runtime": "60s"}
    row = factories.submit_ensemble(
        factories.make_node(),
        factories.make_owner(),
        make_service_ensemble(web=make_service(1, cores=2)) | limit,
    )
    run_until_settled(row)
    change_ensemble(row, make_service_ensemble(web=make_service(2, cores=2)) | limit)
    deployment_advance(row.pk)
    now = timezone.now()
    [found] = forecast_releases(load_holdings([row.orchestrator], now), now).values()
    assert (Reservation.objects.count(), sum(one.amount.cpu_centicores for one in found)) == (2, 200)


def test_monitored_successor_restarts_without_restarting_other_services() -> None:
    row = running(db=make_service(), web=make_service(1))
    new = standing_by(row, db=make_service(), web=make_service(2, failure_recovery="one_for_all"))["web"]
    run_worker_step(row)
    deployment_advance(row.pk)
    assert factories.started(new) and factories.report_ended(new, "exit_code", 1)
    new.refresh_from_db()
    assert (new.status, new.restart_at is not None) == ("pending", True)
    assert [one.stopping for one in row.allocations.all()] == [False, False]


def test_reservation_of_a_prepared_successor_does_not_expire() -> None:
    row = running(web=make_service(1))
    standing_by(row, web=make_service(2))
    assert ledger.delete_expired_reservations(timezone.now() + timedelta(days=1)) == 0
    finished(row)
