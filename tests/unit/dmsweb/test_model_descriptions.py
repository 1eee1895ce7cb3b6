"""Every model describes itself, and renamed attributes keep their released names outside the code."""

import re
from datetime import timedelta

import pytest
from django.apps import apps
from django.db import connection, models
from django.db.migrations.loader import MigrationLoader
from django.utils import timezone

from capabilities.audit.recorder import record_changes
from deployments.allocations.api import AllocationSerializer, AllocationViewSet
from deployments.engine.advance import deployment_advance
from deployments.models import Allocation
from deployments.remote.rules import ObservedState, RemoteInstanceReport
from dmsweb.api.lists import CheckedFilters
from dmsweb.launch.bytecode import PACKAGES
from node.machines.api import PortSerializer
from node.models import Node, PortReservation
from tests.support.deployments import factories

OWN_MODELS = [model for model in apps.get_models() if model.__module__.partition(".")[0] in PACKAGES]
# A reader sees one help text alone, so these words have nothing to refer to.
VAGUE_WORD = re.compile(r"\b(it|its|itself|those)\b", re.IGNORECASE)
# Labels that Django derives from abbreviations and units: "Lasts s", "Ram bytes", "Peer id".
UNREADABLE_LABEL = re.compile(r" (s|ms|ns|bytes)$|\b(id|did|url|cpu|ram|gpus?|addr)\b")
RELEASED_COLUMNS = {
    "deployments.Allocation": {
        "blocked_by": "in_way",
        "blocked_reason": "gap",
        "leave_reason": "must_leave",
        "max_duration_s": "lasts_s",
        "predecessor_ports": "open_before",
        "desired_reason": "desired_why",
        "warnings": "notes",
        "timeline_lines": "notices",
    },
    "node.Node": {
        "observed_location": "observed",
        "drain_moves_services": "vacating",
        "drain_deadline": "vacate_by",
    },
    "node.PortReservation": {"is_waiting": "heir"},
    "capabilities.Token": {"former_holding": "former_of_id"},
}


def list_own_fields() -> list[models.Field]:
    """Return the fields that this project declares, without automatic keys and the fields of libraries' classes."""
    fields = []
    for model in OWN_MODELS:
        library_bases = [base for base in model.__mro__ if base.__module__.partition(".")[0] not in PACKAGES]
        declared_by_library = {name for base in library_bases for name in vars(base)}
        declared_here = {field.name for field in model._meta.get_fields()} - declared_by_library
        fields += [
            field for field in model._meta.fields if field.name in declared_here and not field.auto_created
        ]
    return fields


@pytest.fixture
def allocation(db: None) -> Allocation:
    deployment = factories.submit_ensemble(
        factories.make_node(),
        factories.make_owner(),
        factories.make_ensemble({"web": factories.make_allocation()}),
    )
    deployment_advance(deployment.pk)
    return deployment.allocations.get()


def test_every_field_has_a_help_text() -> None:
    fields = list_own_fields()
    assert Allocation._meta.get_field("status") in fields
    assert [str(field) for field in fields if not field.help_text] == []


def test_help_texts_name_their_subject_instead_of_saying_it() -> None:
    assert [
        f"{field}: {field.help_text}"
        for field in list_own_fields()
        if VAGUE_WORD.search(str(field.help_text))
    ] == []


def test_labels_have_no_unit_suffix_and_no_lowercase_abbreviation() -> None:
    labels = {str(field): str(field.verbose_name) for field in list_own_fields()}
    assert {name: label for name, label in labels.items() if UNREADABLE_LABEL.search(label)} == {}


def test_every_model_has_a_docstring() -> None:
    # Django gives a model without a docstring its signature.
    assert [model for model in OWN_MODELS if str(model.__doc__).startswith(f"{model.__name__}(")] == []


@pytest.mark.parametrize("label", RELEASED_COLUMNS)
def test_renamed_attributes_keep_the_columns_that_backups_contain(label: str) -> None:
    options = apps.get_model(label)._meta
    assert {name: options.get_field(name).column for name in RELEASED_COLUMNS[label]} == RELEASED_COLUMNS[
        label
    ]


@pytest.mark.ci
@pytest.mark.django_db(transaction=True)
def test_migrations_of_attribute_names_and_descriptions_run_no_sql() -> None:
    loader = MigrationLoader(connection)
    plan = [
        (migration, False)
        for (_, name), migration in loader.graph.nodes.items()
        if name.endswith("_plain_names")
    ]
    assert plan
    statements = [line for step in plan for line in loader.collect_sql([step]) if not line.startswith("--")]
    assert statements == []


def test_audit_entries_use_the_released_names_of_renamed_attributes(allocation: Allocation) -> None:
    with record_changes() as recorder:
        Allocation.objects.update(
            blocked_by=["db"], blocked_reason="port", leave_reason="drain", desired_reason="stop"
        )
        Node.objects.update(
            observed_location={"place": {}},
            drain_moves_services=True,
            drain_deadline=timezone.now() + timedelta(hours=1),
        )
    assert {entry["object"]: set(entry["after"]) for entry in recorder.document()} == {
        "allocation": {"in_way", "gap", "must_leave", "desired_why"},
        "node": {"observed", "vacating", "vacate_by"},
    }


def test_rest_fields_use_the_released_names_of_renamed_attributes(allocation: Allocation) -> None:
    allocation.warnings = "no CPU limit"
    port = PortReservation(node=allocation.node, port=80, allocation_id=allocation.pk, is_waiting=True)
    assert AllocationSerializer(allocation).data["notes"] == "no CPU limit"
    assert PortSerializer(port).data["heir"] is True


def test_reports_to_other_sites_use_the_released_names_of_renamed_attributes() -> None:
    observed = ObservedState(warnings="no CPU limit", timeline_lines="restarted", leave_reason="drain")
    report = RemoteInstanceReport(
        name="web", node="here", round=1, observed=observed, blocked_by=("db",), blocked_reason="port"
    )
    document = report.document()
    released = {
        "notes": "no CPU limit",
        "notices": "restarted",
        "must_leave": "drain",
        "in_way": ["db"],
        "gap": "port",
    }
    assert released.items() <= document.items()
    assert RemoteInstanceReport.parse(document) == report


def test_unknown_value_of_an_open_choice_is_valid_served_and_filterable(allocation: Allocation) -> None:
    Allocation.objects.update(health="degraded", type="daemon")
    allocation.refresh_from_db()
    Allocation._meta.get_field("health").clean("degraded", allocation)
    assert AllocationSerializer(allocation).data["health"] == "degraded"
    filterset = CheckedFilters().get_filterset_class(AllocationViewSet(), Allocation.objects.all())
    assert list(filterset({"type": "daemon"}).qs) == [allocation]
    assert list(filterset({"type": "unknown"}).qs) == []
