"""After the migration, the engine continues from every state in which release 0.2.0 can leave its rows."""

from collections.abc import Callable, Iterator
from datetime import timedelta
from types import SimpleNamespace
from typing import Any

import pytest
from django.apps import apps
from django.apps.registry import Apps
from django.db import connection, transaction
from django.db.migrations.exceptions import IrreversibleError
from django.db.migrations.executor import MigrationExecutor
from django.db.migrations.state import ProjectState
from django.utils import timezone

from deployments.engine.advance import deployment_advance
from deployments.ensemble.document import serialize_ensemble
from deployments.models import Allocation, Deployment, Part
from deployments.remote.services.part_messages import find_due_part_message
from node.models import Node
from tests.support.deployments.factories import (
    make_allocation,
    make_node,
    make_owner,
    parse_or_refuse,
    report_ended,
)
from tests.support.home import on_postgresql

# On SQLite, the home of release 0.2 in `test_released` goes through the same migrations.
pytestmark = [pytest.mark.release, pytest.mark.postgresql, *([] if on_postgresql() else [pytest.mark.soak])]

BEFORE = ("deployments", "0046_weight")
CONVERSION = ("deployments", "0048_wishes_from_flags")
FAR = "did:key:z6MkFar"
SMALL = {"cpu": {"cores": 0.1}, "ram": {"size": "32MiB"}, "disk": {"size": "32MiB"}}
TREE = {
    "allocations": {name: make_allocation("service", resources=SMALL) for name in "ab"},
    "nodes": {"a": {"allocations": ["a"]}, "b": {"allocations": ["b"], "failure_recovery": "redeploy"}},
}
UNBEGUN = {"status": "pending", "attempt": 0, "execution_id": "", "start_wanted": False}


class Earlier:
    """Writes one deployment with the allocations `a` and `b` into the earlier tables."""

    def __init__(self, tables: Apps, key: str, owner: Any, here: Node, far: Node) -> None:
        self.tables, self.key, self.owner, self.here, self.far = tables, key, owner, here, far

    def _create(self, model: str, **values: Any) -> None:
        self.tables.get_model("deployments", model).objects.create(**values)

    def deployment(self, status: str = "Running", **values: Any) -> None:
        now = timezone.now()
        usual = {
            "attempt": 1,
            "running_at": None if status in ("Committing", "Provisioning") else now,
            "deadline_at": now + timedelta(hours=1),
            "ensemble": serialize_ensemble(parse_or_refuse(TREE)[0]),
            "source": "as submitted",
        }
        fixed = {"id": self.key, "name": self.key, "owner_id": self.owner, "orchestrator_id": self.here.pk}
        self._create("Deployment", status=status, **usual | fixed | values)

    def allocation(self, name: str, *, far: bool = False, **values: Any) -> None:
        usual = {
            "status": "running",
            "attempt": 1,
            "execution_id": f"{self.key}-{name}",
            "start_wanted": True,
        }
        self._create(
            "Allocation",
            id=f"{self.key}_{name}.{name}",
            deployment_id=self.key,
            owner_id=self.owner,
            node_id=(self.far if far else self.here).pk,
            ensemble_node=name,
            name=name,
            type="service",
            executor="process",
            spec=serialize_ensemble(parse_or_refuse(TREE)[0])["V1"]["allocations"][name],
            **usual | values,
        )

    def share(self, name: str, state: str = "allocated", epoch: int = 1, **values: Any) -> None:
        nodes = {name: str(self.far.pk)}
        self._create(
            "Share", deployment_id=self.key, site=FAR, epoch=epoch, state=state, nodes=nodes, **values
        )

    def job(self, status: str) -> None:
        self.deployment(status, site=FAR, attempt=3)
        until = timezone.now() + timedelta(hours=1)
        self._create("Job", deployment_id=self.key, site=FAR, epoch=3, committed_until=until)


def read_columns(key: str, *columns: str) -> dict[str, Any]:
    """Return columns of the current instances by name."""
    instances = Allocation.objects.filter(deployment=key, current=True).values_list("name", *columns)
    return {name: values[0] if len(values) == 1 else tuple(values) for name, *values in instances}


def get_due_message(key: str) -> str:
    """Return the last word of the message that is due for the other site."""
    message = find_due_part_message(Part.objects.get(deployment=key), timezone.now())
    return message.behavior.rpartition("/")[2] if message else ""


def report_stopped(key: str, name: str) -> None:
    assert report_ended(Allocation.objects.get(deployment=key, name=name, current=True), "stopped")


# A case writes its rows, yields for the migration, and then checks what the engine makes of them.
Case = Callable[[Earlier], Iterator[None]]


def running_on_two_sites(old: Earlier) -> Iterator[None]:
    old.deployment()
    old.share("b", host="site.example", ports={"b": [{"public": 20000, "host": "node.example"}]})
    old.allocation("a")
    old.allocation("b", far=True)
    yield
    assert deployment_advance(old.key) == "Running"
    assert read_columns(old.key, "pk", "desired", "attempt", "execution_id", "leased", "host") == {
        "a": (f"{old.key}_a.a", "run", 1, f"{old.key}-a", False, ""),
        "b": (f"{old.key}_b.b", "run", 1, f"{old.key}-b", True, "node.example"),
    }
    assert (get_due_message(old.key), Deployment.objects.get(pk=old.key).source) == ("part", "as submitted")


def committing(old: Earlier) -> Iterator[None]:
    old.deployment("Committing")
    old.allocation("a", **UNBEGUN)
    old.share("b", "committed")
    yield
    deployment_advance(old.key)
    assert (get_due_message(old.key), read_columns(old.key, "desired", "execution_id")) == (
        "part",
        {"a": ("retire", "")},
    )
    Part.objects.filter(deployment=old.key).update(state="ended")
    report_stopped(old.key, "a")
    assert deployment_advance(old.key) == "Provisioning"
    assert read_columns(old.key, "desired", "attempt") == {"a": ("run", 1), "b": ("run", 1)}


def allocating(old: Earlier) -> Iterator[None]:
    old.deployment("Committing")
    old.allocation("a", **UNBEGUN)
    old.share("b", "allocating")
    old.allocation("b", far=True, **UNBEGUN | {"start_wanted": True})
    yield
    assert deployment_advance(old.key) == "Committing"
    assert (get_due_message(old.key), read_columns(old.key, "desired")) == (
        "part",
        {"a": "run", "b": "run"},
    )


def starting_over(old: Earlier) -> Iterator[None]:
    old.deployment("Provisioning")
    old.allocation("a", stop_wanted=True)
    old.share("b", "ended", lost_at=timezone.now())
    old.allocation("b", far=True, status="terminated")
    yield
    report_stopped(old.key, "a")
    assert deployment_advance(old.key) == "Provisioning"
    assert read_columns(old.key, "desired", "attempt", "node__site") == dict.fromkeys("ab", ("run", 2, ""))


def updating_with_a_deleted_row(old: Earlier) -> Iterator[None]:
    old.deployment("Updating", attempts_before={"b": 4})
    old.allocation("a")
    yield
    assert deployment_advance(old.key) == "Updating"
    assert read_columns(old.key, "status", "attempt") == {"a": ("running", 1), "b": ("pending", 5)}


def updating_with_a_refused_start(old: Earlier) -> Iterator[None]:
    old.deployment("Updating", attempt=2)
    old.allocation("a")
    old.share("b", "refused", epoch=2)
    old.allocation("b", far=True, **UNBEGUN | {"start_wanted": True})
    yield
    assert deployment_advance(old.key) == "Updating"
    assert (get_due_message(old.key), read_columns(old.key, "desired")) == (
        "part",
        {"a": "run", "b": "retire"},
    )


def leaving_its_node(old: Earlier) -> Iterator[None]:
    old.deployment()
    old.allocation("a", stop_wanted=True, moves=True, status="completed")
    old.allocation("b", stop_wanted=True, moves=True)
    yield
    report_stopped(old.key, "b")
    deployment_advance(old.key)
    assert read_columns(old.key, "status", "attempt") == {"a": ("completed", 1), "b": ("pending", 2)}


def restarting(old: Earlier) -> Iterator[None]:
    old.deployment()
    old.allocation("a", stop_wanted=True, restart_why="asked for by ann")
    old.allocation("b", status="pending", attempt=2, restart_why="it failed", restart_at=timezone.now())
    yield
    instances = Allocation.objects.filter(deployment=old.key)
    assert [(row.stopping, row.restart_why) for row in instances] == [
        (True, "asked for by ann"),
        (False, "it failed"),
    ]
    report_stopped(old.key, "a")
    assert read_columns(old.key, "status", "attempt") == dict.fromkeys("ab", ("pending", 2))


def stopping_on_another_site(old: Earlier) -> Iterator[None]:
    old.deployment()
    old.share("b")
    old.allocation("a")
    old.allocation("b", far=True, stop_wanted=True)
    yield
    assert get_due_message(old.key) == "part"


def stopping(old: Earlier) -> Iterator[None]:
    old.deployment("ShuttingDown", stop_wanted=True)
    old.allocation("a", stop_wanted=True)
    old.share("b", "reverting", stop_asked_at=timezone.now())
    old.allocation("b", far=True)
    yield
    report_stopped(old.key, "a")
    assert (deployment_advance(old.key), get_due_message(old.key)) == ("ShuttingDown", "part")


def failing(old: Earlier) -> Iterator[None]:
    old.deployment("ShuttingDown", stop_wanted=True, fail_wanted=True, reason="b has failed")
    old.allocation("a", stop_wanted=True)
    old.allocation("b", status="failed")
    yield
    report_stopped(old.key, "a")
    assert deployment_advance(old.key) == "Failed"
    assert Deployment.objects.get(pk=old.key).reason == "b has failed"


def two_shares_of_one_site(old: Earlier) -> Iterator[None]:
    old.deployment(attempt=3)
    old.share("b", "ended")
    old.share("b", "allocated", epoch=2)
    old.allocation("b", far=True)
    old.share("a", "ended", epoch=3)
    old.allocation("a")
    yield
    assert deployment_advance(old.key) == "Running"
    assert list(Part.objects.filter(deployment=old.key).values_list("epoch", "state")) == [(2, "allocated")]
    assert read_columns(old.key, "round")["b"] == 2


def a_committed_job(old: Earlier) -> Iterator[None]:
    old.job("Committing")
    old.allocation("a", **UNBEGUN)
    yield
    assert deployment_advance(old.key) == "Committing"
    assert read_columns(old.key, "desired", "round", "execution_id") == {"a": ("hold", 3, "")}


def a_running_job(old: Earlier) -> Iterator[None]:
    old.job("Running")
    old.allocation("a")
    old.allocation("b", status="terminated", stop_wanted=True)
    yield
    assert deployment_advance(old.key) == "Running"
    assert read_columns(old.key, "desired", "round", "attempt") == {"a": ("run", 3, 1), "b": ("stop", 3, 1)}


CASES: tuple[Case, ...] = (
    running_on_two_sites,
    committing,
    allocating,
    starting_over,
    updating_with_a_deleted_row,
    updating_with_a_refused_start,
    leaving_its_node,
    restarting,
    stopping_on_another_site,
    stopping,
    failing,
    two_shares_of_one_site,
    a_committed_job,
    a_running_job,
)


def create_earlier_tables(executor: MigrationExecutor) -> ProjectState:
    """Replace the empty tables of deployments. To migrate backwards would take several times as long."""
    graph = executor.loader.graph
    others = [leaf for leaf in graph.leaf_nodes() if leaf[0] != BEFORE[0]]
    state = executor.loader.project_state([*others, BEFORE])
    with connection.schema_editor() as editor:
        for model in apps.get_app_config(BEFORE[0]).get_models():
            if model._meta.can_migrate(connection):
                editor.delete_model(model)
    with connection.schema_editor() as editor:
        for model in state.apps.get_app_config(BEFORE[0]).get_models():
            if model._meta.can_migrate(connection):
                editor.create_model(model)
    for migration in set(graph.backwards_plan(BEFORE)) - {BEFORE}:
        executor.recorder.record_unapplied(*migration)
    return state


def migrate(state: ProjectState, target: tuple[str, str] | None = None) -> ProjectState:
    executor = MigrationExecutor(connection)
    return executor.migrate([target] if target else executor.loader.graph.leaf_nodes(), state=state)


def check_reversal(tables: Apps, local_key: str) -> None:
    """The conversion can be undone only for what the earlier tables can hold. This changes no row."""
    reverse = MigrationExecutor(connection).loader.get_migration(*CONVERSION).operations[0].reverse_code
    editor, deployments = (
        SimpleNamespace(connection=connection),
        tables.get_model("deployments", "Deployment"),
    )
    with pytest.raises(IrreversibleError):
        reverse(tables, editor)
    with transaction.atomic():
        for model in ("Part", "Job", "Allocation"):
            tables.get_model("deployments", model).objects.exclude(deployment=local_key).delete()
        # The next migration drops these columns, and its reversal leaves them empty.
        deployments.objects.update(source="", ensemble={})
        tables.get_model("deployments", "Allocation").objects.update(start_wanted=False)
        reverse(tables, editor)
        local = deployments.objects.get(pk=local_key)
        assert set(local.ensemble["V1"]["allocations"]) == {"a", "b"} and local.source
        assert [row.start_wanted for row in local.instances.all()] == [True, True]
        transaction.set_rollback(True)


@pytest.mark.timeout(600)
@pytest.mark.django_db(transaction=True)
def test_engine_continues_from_every_state_of_release_0_2(subtests: pytest.Subtests) -> None:
    here, far, owner = make_node(), make_node(), make_owner()
    Node.objects.filter(pk=far.pk).update(site=FAR)
    state = create_earlier_tables(MigrationExecutor(connection))
    try:
        keys = {case: f"{number:08}" for number, case in enumerate(CASES)}
        begun = {case: case(Earlier(state.apps, key, owner.pk, here, far)) for case, key in keys.items()}
        for steps in begun.values():
            next(steps)
        state = migrate(state, CONVERSION)
        # The state's own models are partly those of earlier steps, and cannot be used together.
        check_reversal(ProjectState(state.models).apps, keys[restarting])
    finally:
        migrate(state)
    for case, steps in begun.items():
        # On a busy machine the migrations take so long that the other site would count as lost.
        Part.objects.update(heard_at=timezone.now())
        with subtests.test(case.__name__):
            next(steps, None)
