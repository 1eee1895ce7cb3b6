"""What an earlier version needs stays: its files, its image, and during an update its secrets."""

import pytest
from django.db import transaction
from django.utils import timezone

from capabilities.config.numbers import Numbers
from deployments.engine.advance import deployment_advance, lock_deployment
from deployments.engine.update.changes import cancel_update
from deployments.ensemble.workload.model import Workload
from deployments.images.retention import (
    backfill_instance_images,
    list_rollback_images,
    record_instance_image,
    resolve_pinned_image,
)
from deployments.models import Allocation, Secret
from deployments.rules.images import PinnedImage
from deployments.secrets.issued_values import issue_instance_secrets, refresh_instance_secrets
from deployments.secrets.users import list_secret_consumers
from deployments.uploads.services import (
    get_upload_store,
    list_file_digests_in_use,
    list_rollback_file_digests,
)
from deployments.versions import selectors
from tests.support.deployments import factories
from tests.support.deployments.compose_project import COMPOSE, Project
from workers.uploads import cleanup

pytestmark = pytest.mark.ci

FIRST = PinnedImage("sha256:first", ("registry.example.org/db:17@sha256:1",))


def files(project: Project) -> set[str]:
    specs = (project.serving(name).workload.document() for name in ("web", "db"))
    return {digest for params in specs for digest in Workload.from_params(params).bundles}


def cancel(project: Project) -> None:
    with transaction.atomic():
        cancel_update(lock_deployment(project.key), actor="", name="alice", now=timezone.now())  # type: ignore[arg-type]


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
    assert first < list_file_digests_in_use()
    project.settle()
    assert list_file_digests_in_use() == files(project) != first
    project.write(config__web_conf="broken")
    assert project.apply()
    cancel(project)
    project.settle()
    assert first < list_rollback_file_digests()
    project.write(config__web_conf="third")
    assert project.apply()
    project.settle()
    assert not first < list_rollback_file_digests()


@pytest.mark.parametrize("short", [False, True])
def test_files_of_an_earlier_version_are_deleted_only_when_disk_is_short(
    project: Project, monkeypatch: pytest.MonkeyPatch, short: bool
) -> None:
    first = files(project)
    project.write(config__web_conf="second")
    assert project.apply()
    project.settle()
    numbers = Numbers(files_kept_s=-1.0, files_of_owner_max_bytes=100_000 if short else 1 << 30)
    monkeypatch.setattr(cleanup, "NUMBERS", numbers)
    monkeypatch.setattr(cleanup, "_due", 0.0)
    cleanup.clean_file_stores_if_due()
    assert all(map(get_upload_store(project.owner).has_bundle, files(project)))
    assert all(map(get_upload_store(project.owner).has_bundle, first)) != short


def test_a_secret_is_in_use_until_the_update_that_drops_it_is_done(project: Project) -> None:
    secret = Secret.objects.get()
    project.write(compose_yaml=COMPOSE.replace("${secret:DB_PASSWORD}", "none"))
    assert project.apply()
    assert list_secret_consumers([secret]) == {secret.pk: [project.deployment]}
    project.settle()
    assert list_secret_consumers([secret]) == {secret.pk: []}


def test_previous_version_keeps_its_secret_values_during_an_update(project: Project) -> None:
    def value(row: Allocation) -> bytes:
        return issue_instance_secrets(Allocation.objects.get(pk=row.pk))["DB_PASSWORD"].data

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


def test_restart_during_an_update_gets_the_new_secret_value(project: Project) -> None:
    project.secret("DB_PASSWORD", "second")
    assert project.apply()
    refresh_instance_secrets(project.serving("db"))
    assert issue_instance_secrets(project.serving("db"))["DB_PASSWORD"].data == b"second"


def test_image_is_pinned_only_once_a_later_version_exists(project: Project) -> None:
    record_instance_image(project.serving("db"), PinnedImage(), FIRST)
    assert resolve_pinned_image(project.serving("db")) == PinnedImage()
    project.write(compose_yaml=COMPOSE.replace("UTC", "CET"))
    assert project.apply()
    assert resolve_pinned_image(successor(project, "db")) == PinnedImage()
    assert resolve_pinned_image(project.serving("db")) == FIRST


def test_rollback_uses_the_pinned_image_and_reports_if_it_is_gone(project: Project) -> None:
    old = project.serving("db")
    record_instance_image(old, PinnedImage(), FIRST)
    project.write(compose_yaml=COMPOSE.replace("UTC", "CET"))
    assert project.apply()
    for _ in range(2):
        deployment_advance(project.key)
        project.work()
    assert FIRST.image_id in list_rollback_images(project.node)
    cancel(project)
    project.settle()
    back = project.serving("db")
    assert back.pk != old.pk and resolve_pinned_image(back) == FIRST
    record_instance_image(back, FIRST, PinnedImage("sha256:second"))
    assert "the image that its version ran is gone" in back.events.latest("pk").text


def test_another_node_gets_only_the_digest_of_the_pinned_image(project: Project) -> None:
    old = project.serving("db")
    record_instance_image(old, PinnedImage(), FIRST)
    project.write(compose_yaml=COMPOSE.replace("UTC", "CET"))
    assert project.apply()
    later = successor(project, "db")
    later.spec, later.node = old.spec, factories.make_node()
    assert resolve_pinned_image(later) == PinnedImage(sources=FIRST.sources)


def test_instance_from_an_earlier_release_gets_its_image_recorded(project: Project) -> None:
    known_as = ["registry.example.org/db@sha256:1", "registry.example.org/other@sha256:2"]
    backfill_instance_images(project.node, {project.serving("db").execution_id: (FIRST.image_id, known_as)})
    assert PinnedImage.parse(project.serving("db").image) == FIRST
