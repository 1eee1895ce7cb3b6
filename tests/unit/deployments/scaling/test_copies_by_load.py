"""Copies follow the load of their service, without a version. Their containers are played."""

from datetime import timedelta

import pytest
from django.core.cache import cache
from django.utils import timezone

from capabilities.rules.refusal import Refusal
from deployments.addresses.routes import resolve_service_route
from deployments.addresses.traffic import (
    INTERVAL_S,
    INTERVALS,
    mark_instances_busy,
    read_requests_in_flight,
    record_service_load,
)
from deployments.allocations.rules.assignments import DesiredAction
from deployments.allocations.services.assignments import list_node_assignments
from deployments.engine.advance import deployment_advance
from deployments.ensemble.document import serialize_ensemble
from deployments.ensemble.parse import parse_ensemble_document
from deployments.ensemble.parts import extract_ensemble_part
from deployments.networks.names import resolve_drain_period_s
from deployments.scaling.services import autoscale_deployment
from deployments.sleep.rules import InstanceActivity
from node.profile.rules.preferences import GUEST_HOURS
from tests.support.deployments import factories
from tests.support.deployments.behaviors import site
from tests.support.deployments.idle_time import fall_asleep
from tests.support.deployments.notebooks import DATA, ask, start_notebook, unmeasured, wake_deployment
from tests.support.deployments.predicted_facts import check_predicted_facts
from tests.support.deployments.updates import (
    change_ensemble,
    make_service,
    make_service_ensemble,
    run_until_settled,
    run_worker_step,
)

__all__ = ["check_predicted_facts", "site", "unmeasured"]
pytestmark = [pytest.mark.ci, pytest.mark.django_db]
BY_LOAD = {"max": 4, "requests": 2}


def model(version=1, autoscale=BY_LOAD, **more):
    return make_service_ensemble(llm=make_service(version, autoscale=autoscale, **more))


def loaded(row, in_flight, minute=0.0, *, cpu=0, play=True):
    """Take one look with this load, and return the names of the copies that then run."""
    now = row.created_at + timedelta(minutes=minute)
    for back in range(1, INTERVALS + 1):
        for _process in range(2):
            record_service_load(row.pk, "llm", in_flight / 2, now - timedelta(seconds=back * INTERVAL_S))
    # The engine pauses between two rounds that find no place.
    row.bid_requests.update(created_at=timezone.now() - timedelta(minutes=5))
    row.refresh_from_db()
    autoscale_deployment(row, {instance.pk: InstanceActivity(cpu) for instance in row.instances.all()}, now)
    if play:
        run_until_settled(row)
    return sorted(row.instances.filter(status="running").values_list("name", flat=True))


def lines(row):
    return list(row.events.filter(kind="scale").values_list("text", flat=True))


@pytest.mark.parametrize("spread", [False, True])
def test_replicas_scale_up_and_down_without_a_new_version(site, spread):
    row = start_notebook(site, model(spread=spread))
    first = row.instances.get()
    assert loaded(row, 6) == ["llm-1", "llm-2", "llm-3"]
    assert len(loaded(row, 1, 1)) == 3
    assert len(loaded(row, 1, 6.9)) == 3
    assert loaded(row, 1, 7) == ["llm-1"]
    assert (row.status, row.reason) == ("Running", "")
    assert len(loaded(row, 100, 8)) == 4
    assert (row.status, row.versions.count(), row.updates.count()) == ("Running", 1, 0)
    assert row.allocations.get(name="llm-1").execution_id == first.execution_id
    assert lines(row)[:2] == [
        "llm grows from 1 to 3: 6 requests are in flight, and each replica should have 2",
        "llm shrinks from 3 to 1: no more were needed for 5 min",
    ]


def test_service_without_http_scales_by_cpu_load(site):
    row = start_notebook(site, model(autoscale={"max": 4, "cpu": 50}, cores=0.25))
    assert len(loaded(row, 0, cpu=24)) == 2
    assert len(loaded(row, 0, 1, cpu=12)) == 2


def test_scaling_up_stops_at_the_available_capacity(site):
    row = start_notebook(site, model(cores=0.9))
    for minute in (0, 0.2, 0.4):
        copies = loaded(row, 100, minute)
    assert (len(copies), row.status, row.reason) == (2, "Running", "")
    assert "cannot be placed now" in lines(row)[-1]


def test_scaling_up_stays_within_the_owners_quota(site):
    ask(site, "/dms/node/quota/set", Identity="alice", Cores=0.5)
    row = start_notebook(site, model())
    assert [len(loaded(row, 100, minute)) for minute in (0, 2, 4, 6)] == [2] * 4
    assert len(lines(row)) == 3 and "quota" in lines(row)[-1]


def test_update_keeps_the_number_of_placed_replicas(site):
    row = start_notebook(site, model(cores=0.9))
    loaded(row, 4)
    loaded(row, 100, 1)
    site.ask(site.alice, "update", EnsembleID=row.pk, Ensemble=model(2, cores=0.9))
    run_until_settled(row)
    assert [instance.workload.image for instance in row.allocations] == ["web:2"] * 2
    assert row.updates.get().state == "done"


def test_changing_the_bounds_replaces_no_replica(site):
    row = start_notebook(site, make_service_ensemble(llm=make_service(replicas=2)))
    before = set(row.instances.all())
    for autoscale in (BY_LOAD, {"max": 9, "cpu": 70}):
        site.ask(site.alice, "update", EnsembleID=row.pk, Ensemble=model(autoscale=autoscale))
        run_until_settled(row)
        assert set(row.instances.all()) == set(row.instances.filter(status="running")) == before
    assert row.version.number == 3


def test_dependents_wait_only_for_the_wanted_replicas(site):
    row = start_notebook(
        site,
        make_service_ensemble(
            llm=make_service(autoscale=BY_LOAD), chat=make_service(wait_for={"llm": "healthy"})
        ),
    )
    assert loaded(row, 4) == ["chat", "llm-1", "llm-2"]
    change_ensemble(
        row,
        make_service_ensemble(
            llm=make_service(2, autoscale=BY_LOAD), chat=make_service(2, wait_for={"llm": "healthy"})
        ),
    )
    run_until_settled(row)
    assert row.updates.get().state == "done"


def test_service_with_minimum_zero_sleeps_and_wakes_with_one_replica(site):
    row = start_notebook(site, model(autoscale=BY_LOAD | {"min": 0}))
    loaded(row, 6)
    assert loaded(wake_deployment(fall_asleep(row)), 0, 1) == ["llm-1"]


def test_removed_replica_has_a_drain_period_unless_the_deployment_stops(site):
    given = model()
    given["allocations"]["llm"]["execution"]["drain_period"] = "5m"
    row = start_notebook(site, given)
    loaded(row, 4)
    loaded(row, 0, 1)
    loaded(row, 0, 7, play=False)
    assert [resolve_drain_period_s(instance) for instance in row.instances.order_by("name")] == [0, 300]
    site.ask(site.alice, "shutdown", ID=row.pk)
    assert not any(map(resolve_drain_period_s, row.instances.all()))


def list_routed(row):
    return [replica.name for replica in resolve_service_route(row.pk, "llm").copies]


@pytest.fixture
def shrinking(site):
    """A service that needs one of its three replicas, while the second one still answers a request."""
    row = start_notebook(site, model())
    loaded(row, 6)
    loaded(row, 1, 1)
    for minute in (7, 7.2):
        look_while_busy(row, minute)
    return row


def look_while_busy(row, minute):
    mark_instances_busy([row.allocations.get(name="llm-2").pk])
    return loaded(row, 1, minute)


def test_surplus_replica_gets_no_requests_and_stays_until_it_has_answered(shrinking):
    assert look_while_busy(shrinking, 30) == ["llm-1", "llm-2"]
    assert list_routed(shrinking) == ["llm-1"]
    cache.delete(f"busy:{shrinking.allocations.get(name='llm-2').pk}")
    assert loaded(shrinking, 0, 31) == ["llm-1"]
    assert sum("llm-2 gets no new requests" in line for line in lines(shrinking)) == 1


def test_endless_request_keeps_a_surplus_replica_for_an_hour(shrinking):
    assert [len(look_while_busy(shrinking, minute)) for minute in (66, 68)] == [2, 1]


def test_surplus_replica_takes_requests_again_when_the_load_returns(shrinking):
    loaded(shrinking, 4, 8, play=False)
    assert list_routed(shrinking) == ["llm-1", "llm-2"]


def test_surplus_replica_takes_requests_when_no_other_is_ready(shrinking):
    shrinking.instances.filter(name="llm-1").update(health="unhealthy")
    assert list_routed(shrinking) == ["llm-2"]


def test_direct_connections_get_a_default_drain_period_in_a_shrink_but_not_in_an_update(shrinking):
    loaded(shrinking, 0, 68, play=False)
    assert resolve_drain_period_s(shrinking.instances.get(name="llm-2")) == 300
    run_until_settled(shrinking)
    old = shrinking.instances.filter(name="llm-1", version__number=1)
    change_ensemble(shrinking, model(2))
    while deployment_advance(shrinking.pk) and old.get().desired != "retire":
        assert run_worker_step(shrinking)
    assert (old.get().status, resolve_drain_period_s(old.get())) == ("running", 0)


def test_a_drain_period_ends_with_the_guest_hours(site, monkeypatch):
    given = model()
    given["allocations"]["llm"]["execution"]["drain_period"] = "5m"
    row = start_notebook(site, given)
    loaded(row, 4)
    loaded(row, 0, 1)
    loaded(row, 0, 7, play=False)
    leaving, now = row.instances.get(name="llm-2"), timezone.now()
    ask(
        site,
        "/dms/node/preferences/set",
        Preferences={GUEST_HOURS: {"open": [{"from": "08:00", "to": "18:00"}]}},
    )
    for hour, seconds, wish in ((17, 300, DesiredAction.DRAIN), (18, 0, DesiredAction.STOP)):
        monkeypatch.setattr(timezone, "now", lambda hour=hour: now.replace(hour=hour, minute=59))
        assert resolve_drain_period_s(leaving) == seconds
        assert [assigned.wish for assigned in list_node_assignments(leaving.node_id, (), timezone.now())] == [
            wish
        ]


def test_manual_scale_of_an_autoscaled_service_is_refused(site):
    row = start_notebook(site, model())
    with pytest.raises(Refusal, match="follow its load"):
        site.ask(site.alice, "update/scale", ID=row.pk, Replicas={"llm": 2})


def test_autoscale_settings_round_trip_and_are_not_sent_to_providers():
    ensemble = factories.parse_or_refuse(model(autoscale=BY_LOAD | {"min": 0}))[0]
    assert parse_ensemble_document(serialize_ensemble(ensemble)).require_ensemble() == ensemble
    assert not extract_ensemble_part(ensemble, ["here"]).on_demand


@pytest.mark.parametrize(
    ("given", "said"),
    [
        (model(volume=DATA), "write to the volume data together"),
        (model(replicas=2), "decides the number"),
        (model(group=True), "fixed number of replicas"),
        (model(autoscale={"max": 2}), "either `requests` or `cpu`"),
        (model(autoscale={"requests": 2}), "max"),
        (model(autoscale=BY_LOAD | {"min": 5}), "more than max"),
        (
            make_service_ensemble(llm=make_service(autoscale=BY_LOAD | {"min": 0}), chat=make_service()),
            "the whole deployment sleeps",
        ),
    ],
)
def test_invalid_autoscale_bounds_are_refused_with_a_reason(given, said):
    with pytest.raises(Refusal, match=said):
        factories.parse_or_refuse(given)


def test_one_long_request_is_not_measured_as_slightly_more_than_one():
    now = timezone.now()
    for back in range(1, INTERVALS + 1):
        record_service_load("key", "llm", 1.002, now - timedelta(seconds=back * INTERVAL_S))
    assert read_requests_in_flight("key", "llm", now) == 1
