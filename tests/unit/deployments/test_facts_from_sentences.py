"""The migration gives rows of releases before 0.6 the fields that today's code reads in place of their sentences."""

from importlib import import_module
from types import SimpleNamespace

import pytest
from django.apps import apps
from django.db import connection

from capabilities.rules.refusal import Oversize, OversizeScope
from deployments.engine.advance import deployment_advance
from deployments.models import Allocation, Array, Deployment, DeploymentEvent
from deployments.queue.statements import build_queue_reason
from deployments.results.rules.descriptions import Omission, OmissionKind
from deployments.results.versions import load_recorded_results
from deployments.rules.reasons import fill_reason_fields, read_oversize
from tests.support.deployments.factories import (
    make_allocation,
    make_ensemble,
    make_node,
    make_owner,
    submit_ensemble,
)

pytestmark = pytest.mark.postgresql

MIGRATION = import_module("deployments.migrations.0076_facts_from_sentences")


def migrate() -> None:
    for operation in MIGRATION.Migration.operations:
        operation.code(apps, SimpleNamespace(connection=connection))


@pytest.fixture
def instance(db: None) -> Allocation:
    deployment = submit_ensemble(make_node(), make_owner(), make_ensemble({"job": make_allocation()}))
    deployment_advance(deployment.pk)
    return Allocation.objects.get()


def test_instance_gets_the_kind_of_its_progress_and_its_oom_kill(instance: Allocation) -> None:
    for progress, stored_kind, kind in (
        ("building its image: line 3", None, "building"),
        ("waits: no route", None, "blocked"),
        ("waits: no route", "working", "working"),
        ("image 62 %", None, None),
    ):
        Allocation.objects.update(progress=progress, progress_kind=stored_kind, detail="exit code 1")
        migrate()
        assert Allocation.objects.values_list("progress_kind", "had_oom_kill").get() == (kind, None)

    Allocation.objects.update(detail="exit code 1; one of its processes was killed for memory before")
    migrate()
    assert Allocation.objects.get().had_oom_kill is True


def test_failed_checks_get_their_oversize_and_shortage_cause(instance: Allocation) -> None:
    shortage = {
        "check": "disk",
        "message": "too little; volumes hold it",
        "needed": "2 GiB",
        "available": "1 GiB",
    }
    old = fill_reason_fields(shortage | {"hint": "this machine is too small: ask for less"})
    present = old | {"oversize": "", "oversize_advice": "", "shortage_cause": ""}
    Deployment.objects.update(reasons=[old, present])

    migrate()

    migrated, unchanged = Deployment.objects.get().reasons
    assert read_oversize(migrated) == Oversize(OversizeScope.THIS_MACHINE, "ask for less")
    assert str(build_queue_reason([migrated])) == "waiting: 2 GiB wanted, 1 GiB free; volumes hold it"
    assert unchanged == present


def test_results_get_the_kind_and_path_of_each_omission(instance: Allocation) -> None:
    omissions = (
        Omission("1 file of /out is missing: the disk is full", OmissionKind.LOST, "/out"),
        Omission("there is no /none", OmissionKind.ABSENT),
        Omission("cp can still fetch all of /out from where it ran", OmissionKind.RETAINED, "/out"),
    )
    data = {"size": 7, "places": ["/logs", "/out", ""], "left_out": [omission.text for omission in omissions]}
    DeploymentEvent.objects.create(
        deployment=instance.deployment, allocation=instance, kind="results", data=data
    )

    migrate()

    versions = import_module("deployments.migrations.0082_versions_from_events")
    versions.create_final_versions(apps, SimpleNamespace(connection=connection))
    results = load_recorded_results(instance)
    assert (results.size, results.omissions) == (7, omissions)


def test_array_that_was_being_stored_gets_the_code_of_its_reason(db: None) -> None:
    array = Array.objects.create(
        owner=make_owner(),
        orchestrator=make_node(),
        ensemble={},
        name="sweep",
        total=3,
        reason="its tasks are being stored",
    )

    migrate()

    array.refresh_from_db()
    assert array.is_storing_tasks


def test_only_sites_without_time_to_answer_count_as_late() -> None:
    reasons = {"did:slow": "it has not answered in time: no route", "did:refusing": "it does not lend"}
    assert MIGRATION.list_late_sites(reasons) == ["did:slow"]
