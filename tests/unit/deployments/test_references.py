"""Stored work keeps meaning the same owner's dataset, disk image and secret, whoever gets that name later."""

from dataclasses import fields
from importlib import import_module

import pytest
from django.apps import apps
from django.db import connection
from django.utils import timezone

from capabilities.models import Organisation, Team, TeamMembership
from capabilities.rules.refusal import Refusal
from deployments.arrays.feeder import advance_array
from deployments.arrays.pages.views import build_rerun_request
from deployments.models import Allocation, Array, Deployment, Schedule, ScheduleRun, Secret, Version, Wait
from deployments.rules.references import NameOwners
from deployments.secrets.issued_values import issue_instance_secrets
from deployments.secrets.services import store_secret
from deployments.secrets.users import list_secret_consumers
from dmsweb.accounts.roles import get_role
from tests.support.deployments import factories
from tests.support.deployments.chains import PREPARE, RESULTS, advance_chain, submit_after
from tests.support.deployments.references import NAME, Datasets, DiskImages, make_content
from tests.support.deployments.scene import make_service

pytestmark = pytest.mark.ci


class Secrets:
    allocation = make_service(environment=[f"KEY=${{secret:{NAME}}}"])

    def add(self, scene, person):
        """Others give alice a secret through a team that has their name."""
        team = None
        if person != scene.alice:
            organisation, _ = Organisation.objects.get_or_create(name="lab")
            team = Team.objects.create(organisation=organisation, name=person.name)
            TeamMembership.objects.create(team=team, identity=scene.alice, role=get_role("deployer"))
        return store_secret(
            NAME, make_content(person).encode(), owner=None if team else person, team=team, by=person
        )[0]

    def remove(self, secret):
        secret.delete()

    def read(self, scene, deployment):
        scene.key = deployment.pk
        scene.work()
        return issue_instance_secrets(Allocation.objects.get(deployment=deployment, current=True))[
            NAME
        ].data.decode()


KINDS = {"datasets": Datasets(), "disk_images": DiskImages(), "secrets": Secrets()}
DATASETS, SECRETS = KINDS["datasets"], KINDS["secrets"]


@pytest.fixture(params=[field.name for field in fields(NameOwners)])
def kind(request):
    return KINDS[request.param]


def make_job(kind):
    return factories.make_ensemble({"job": kind.allocation | {"type": "task"}})


def set_schedule(scene, kind, name="later"):
    scene.ask("schedule/set", Name=name, Ensemble=make_job(kind), When="0 3 * * *", Replace=True)


def run_schedule(scene, name="later"):
    """Return the deployment of a new run, if it has one, and the reason otherwise."""
    scene.ask("schedule/run", ID=name)
    run = ScheduleRun.objects.latest("pk")
    return run.deployment, run.reason


def submit_array(scene, kind):
    scene.ask("array/new", Name="later", Ensemble=make_job(kind), Indices="0")


def run_array(scene):
    advance_array(Array.objects.get().pk, lambda allocation: False, timezone.now())
    return Deployment.objects.first(), Array.objects.get().reason


later_work = pytest.mark.parametrize(
    ("store", "run"), [(set_schedule, run_schedule), (submit_array, run_array)]
)


@later_work
@pytest.mark.parametrize("owner", ["alice", "bob"])
def test_later_run_is_refused_if_only_another_owners_object_has_the_name(scene, kind, store, run, owner):
    meant = kind.add(scene, getattr(scene, owner))
    store(scene, kind)
    kind.add(scene, scene.root)
    kind.remove(meant)
    deployment, reason = run(scene)
    assert deployment is None
    assert NAME in reason


@later_work
@pytest.mark.parametrize("newcomer", ["alice", "root"])
def test_later_run_ignores_a_new_object_with_the_same_name(scene, kind, store, run, newcomer):
    kind.add(scene, scene.bob)
    store(scene, kind)
    kind.add(scene, getattr(scene, newcomer))
    assert kind.read(scene, run(scene)[0]) == make_content(scene.bob)


def test_ambiguous_name_is_refused_with_the_choices(scene, kind):
    kind.add(scene, scene.bob)
    kind.add(scene, scene.root)
    message = scene.refusal("new", Ensemble=make_job(kind)).detail_with_hint
    assert f"bob/{NAME}" in message and f"root/{NAME}" in message


def test_applying_a_schedule_again_resolves_to_the_users_own_object(scene, kind):
    kind.add(scene, scene.bob)
    set_schedule(scene, kind)
    kind.add(scene, scene.alice)
    set_schedule(scene, kind)
    assert kind.read(scene, run_schedule(scene)[0]) == make_content(scene.alice)


@pytest.mark.parametrize("kind", ["datasets", "disk_images"], indirect=True)
def test_apply_refuses_to_switch_to_the_object_of_another_owner(scene, kind):
    meant = kind.add(scene, scene.bob)
    scene.run(make_job(kind))
    set_schedule(scene, kind)
    kind.add(scene, scene.root)
    kind.remove(meant)
    with pytest.raises(Refusal, match="bob"):
        scene.apply(make_job(kind))
    with pytest.raises(Refusal, match="bob"):
        set_schedule(scene, kind)


def test_start_and_one_off_keep_the_owner_of_a_secret_until_the_file_is_applied(scene):
    own = SECRETS.add(scene, scene.alice)
    scene.run(make_job(SECRETS))
    SECRETS.add(scene, scene.bob)
    own.delete()
    assert "of alice" in scene.refusal("start", ID=scene.key).detail
    assert "of alice" in scene.refusal("run", ID=scene.key, Service="job").detail
    scene.apply(make_job(SECRETS))
    assert SECRETS.read(scene, scene.row) == make_content(scene.bob)


def test_rerun_of_an_array_refuses_the_secret_of_another_owner(scene):
    own = SECRETS.add(scene, scene.alice)
    scene.ask("array/new", Ensemble=make_job(SECRETS), Indices="0")
    SECRETS.add(scene, scene.bob)
    assert build_rerun_request(Array.objects.get())["Indices"] == "0"
    own.delete()
    with pytest.raises(Refusal, match="another owner"):
        build_rerun_request(Array.objects.get())


def test_plan_shows_another_owner_of_a_secret_with_the_same_value(scene):
    SECRETS.add(scene, scene.bob)
    scene.run(make_job(SECRETS))
    scene.ask("secret/set", Name=NAME, Secret=SECRETS.read(scene, scene.row))
    assert f"the secret {NAME} has another owner" in str(scene.plan(make_job(SECRETS))["Difference"])


def test_work_is_listed_as_consumer_only_of_the_secret_it_referenced(scene):
    shared = SECRETS.add(scene, scene.bob)
    set_schedule(scene, SECRETS)
    own = SECRETS.add(scene, scene.alice)
    assert list_secret_consumers(Secret.objects.all()) == {shared.pk: [Schedule.objects.get()], own.pk: []}


def test_withdrawing_twice_does_not_hit_another_owners_dataset_of_the_same_name(scene):
    DATASETS.add(scene, scene.root)
    DATASETS.add(scene, scene.bob)
    scene.ask("/dms/node/volume/dataset/withdraw", scene.root, Name=NAME)
    assert scene.refusal("/dms/node/volume/dataset/withdraw", scene.root, Name=NAME).status == 404


@pytest.mark.django_db
def test_migration_fills_in_the_owners_of_referenced_objects(scene):
    for name, kind in KINDS.items():
        kind.add(scene, scene.bob)
        set_schedule(scene, kind, name)
        submit_array(scene, kind)
    for name in ("datasets", "secrets"):
        KINDS[name].read(scene, run_schedule(scene, name)[0])
    DATASETS.add(scene, scene.root)
    files = [{"path": "/key", "secret": f"lab/bob/{NAME}"}]
    scene.run(
        factories.make_ensemble(
            {"web": make_service(files=files, more={"keys": [{"type": "ssh", "secret": NAME}]})}
        )
    )
    # root's own dataset is withdrawn before the upgrade, and bob's is the only one left.
    scene.ask("schedule/set", scene.root, Name="orphan", Ensemble=make_job(DATASETS), When="0 3 * * *")
    DATASETS.remove(scene.root.datasets.get())
    advance_chain(scene, submit_after(scene, "prepare", PREPARE))
    advance_chain(scene, submit_after(scene, "train", PREPARE, RESULTS))

    def read_references():
        return (
            [dict(model.objects.values_list("pk", "name_owners")) for model in (Deployment, Schedule, Array)],
            list(Wait.objects.values()),
            dict(Version.objects.values_list("pk", "ensemble")),
        )

    expected = read_references()
    assert not Schedule.objects.filter(name_owners__isnull=True).exists()
    for model in (Deployment, Schedule, Array):
        model.objects.update(name_owners=None)
    Wait.objects.update(after_owner=None, after_ended_at=None)
    import_module("deployments.migrations.0070_fill_owners_of_names").fill_owners(
        apps, connection.schema_editor()
    )
    assert read_references() == expected
