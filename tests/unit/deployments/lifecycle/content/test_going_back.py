"""What an earlier version needs stays: its files, its image, and during an update its secrets."""

from __future__ import annotations

import pytest
from django.db import transaction
from django.utils import timezone

from capabilities.config.numbers import Numbers
from deployments.engine.advance import deployment_advance, locked
from deployments.engine.update.changes import update_cancel
from deployments.lifecycle.version import selectors
from deployments.models import Allocation, Secret
from deployments.secret_users import users_of
from deployments.spec.ensemble.workload.model import Workload
from deployments.storage.files.services import files_in_use, files_kept, store_of
from deployments.storage.image.kept import image_ran, image_to_run, images_kept_on, images_running
from deployments.storage.image.rules import Ran
from deployments.storage.secret.given import values_renew, values_to_start
from tests.unit.deployments import world
from tests.unit.deployments.lifecycle.content.conftest import COMPOSE
from tests.unit.deployments.lifecycle.content.project import Project
from workers.storage.files import cleaning

pytestmark = pytest.mark.slow

FIRST = Ran("sha256:first", ("registry.example.org/db:17@sha256:1",))


def files(project: Project) -> set[str]:
    specs = (project.serving(name).workload.document() for name in ("web", "db"))
    return {digest for params in specs for digest in Workload.of(params).bundles}


def cancel(project: Project) -> None:
    with transaction.atomic():
        update_cancel(locked(project.key), actor="", name="alice", now=timezone.now())  # type: ignore[arg-type]


def successor(project: Project, name: str) -> Allocation:
    deployment_advance(project.key)
    return project.deployment.instances.filter(name=name).latest("round")


def test_the_files_of_the_last_versions_that_were_up_are_kept(
    project: Project, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(selectors, "NUMBERS", Numbers(versions_kept=2))
    first = files(project)
    project.write(config__web_conf="second")
    assert project.apply()
    assert first < files_in_use()
    project.settle()
    assert files_in_use() == files(project) != first
    project.write(config__web_conf="broken")
    assert project.apply()
    cancel(project)
    project.settle()
    assert first < files_kept()
    project.write(config__web_conf="third")
    assert project.apply()
    project.settle()
    assert not first < files_kept()


@pytest.mark.parametrize("short", [False, True])
def test_the_files_of_an_earlier_version_go_only_if_room_is_short(
    project: Project, monkeypatch: pytest.MonkeyPatch, short: bool
) -> None:
    first = files(project)
    project.write(config__web_conf="second")
    assert project.apply()
    project.settle()
    numbers = Numbers(files_kept_s=-1.0, files_of_owner_max_bytes=100_000 if short else 1 << 30)
    monkeypatch.setattr(cleaning, "NUMBERS", numbers)
    monkeypatch.setattr(cleaning, "_due", 0.0)
    cleaning.clean_if_due()
    assert all(map(store_of(project.owner).has, files(project)))
    assert all(map(store_of(project.owner).has, first)) != short


def test_a_secret_is_in_use_until_the_update_that_drops_it_is_done(project: Project) -> None:
    secret = Secret.objects.get()
    project.write(compose_yaml=COMPOSE.replace("${secret:DB_PASSWORD}", "none"))
    assert project.apply()
    assert users_of([secret]) == {secret.pk: [project.deployment]}
    project.settle()
    assert users_of([secret]) == {secret.pk: []}


def test_the_version_before_has_its_own_values_while_an_update_is_under_way(project: Project) -> None:
    def value(row: Allocation) -> bytes:
        return values_to_start(Allocation.objects.get(pk=row.pk))["DB_PASSWORD"].data

    old = project.serving("db")
    project.secret("DB_PASSWORD", "wrong")
    assert project.apply()
    new = successor(project, "db")
    assert (value(old), value(new)) == (b"the first password", b"wrong")
    project.work()  # it is prepared, and the old one has to end
    deployment_advance(project.key)
    project.work()
    cancel(project)
    project.settle()
    assert project.serving("db").pk not in (old.pk, new.pk)
    assert project.replaced() == {"db"}, "it has not got the new value"


def test_a_restart_for_a_new_value_gets_it_during_an_update(project: Project) -> None:
    project.secret("DB_PASSWORD", "second")
    assert project.apply()
    values_renew(project.serving("db"))
    assert values_to_start(project.serving("db"))["DB_PASSWORD"].data == b"second"


def test_the_name_decides_until_a_later_version_comes(project: Project) -> None:
    image_ran(project.serving("db"), Ran(), FIRST)
    assert image_to_run(project.serving("db")) == Ran()
    project.write(compose_yaml=COMPOSE.replace("UTC", "CET"))
    assert project.apply()
    assert image_to_run(successor(project, "db")) == Ran()
    assert image_to_run(project.serving("db")) == FIRST


def test_going_back_has_the_image_of_that_version_and_says_if_that_is_gone(project: Project) -> None:
    old = project.serving("db")
    image_ran(old, Ran(), FIRST)
    project.write(compose_yaml=COMPOSE.replace("UTC", "CET"))
    assert project.apply()
    for _ in range(2):
        deployment_advance(project.key)
        project.work()
    assert FIRST.image_id in images_kept_on(project.node)
    cancel(project)
    project.settle()
    back = project.serving("db")
    assert back.pk != old.pk and image_to_run(back) == FIRST
    image_ran(back, FIRST, Ran("sha256:second"))
    assert "the image that its version ran is gone" in back.events.latest("pk").text


def test_another_node_gets_only_the_digest_of_that_image(project: Project) -> None:
    old = project.serving("db")
    image_ran(old, Ran(), FIRST)
    project.write(compose_yaml=COMPOSE.replace("UTC", "CET"))
    assert project.apply()
    later = successor(project, "db")
    later.spec, later.node = old.spec, world.make_node()
    assert image_to_run(later) == Ran(sources=FIRST.sources)


def test_an_instance_of_an_earlier_release_learns_its_image(project: Project) -> None:
    known_as = ["registry.example.org/db@sha256:1", "registry.example.org/other@sha256:2"]
    images_running(project.node, {project.serving("db").execution_id: (FIRST.image_id, known_as)})
    assert Ran.parse(project.serving("db").image) == FIRST
