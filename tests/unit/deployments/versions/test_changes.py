"""Only the services whose files, build, secrets or image have changed are replaced."""

import os
import shutil
import tarfile
from pathlib import Path

import pytest

from capabilities.rules.refusal import Refusal
from deployments.ensemble.document import serialize_ensemble
from deployments.ensemble.workload.model import Workload
from deployments.models import Allocation, AllocationSecrets, Version
from deployments.secrets.issued_values import refresh_instance_secrets
from deployments.submission.bundle_comparer import describe_changed_files
from deployments.submission.version_changes import ChangeTriggers, assign_revisions
from deployments.uploads.services import get_upload_store
from deployments.versions.selectors import load_version_ensemble
from deployments.worker_interfaces import WORKER_INTERFACES
from tests.support.deployments.compose_project import COMPOSE, Project
from tests.support.releases import V0_2, get_release_source

pytestmark = pytest.mark.ci

OLD, NEW = (f"sha256:{digit * 64}" for digit in "ab")
DB, WORKER, PYTHON = (f"registry.example.org/{name}" for name in ("db:17", "worker:1", "python:3"))


def test_new_file_times_and_a_fresh_clone_are_no_change(project: Project) -> None:
    project.write(config___git__index="of this clone", app___git__index="of this clone")
    for path in project.folder.rglob("*"):
        os.utime(path, (1_000_000, 1_000_000))
    assert not project.apply()


def test_different_ordering_is_no_change(project: Project) -> None:
    worker = "  worker:\n    image: registry.example.org/worker:1\n"
    text = COMPOSE.replace(worker, "").replace("services:\n", f"services:\n{worker}")
    text = text.replace("USER: shop, ", "").replace("ZONE: UTC", "ZONE: UTC, USER: shop")
    text = text.replace('"20080:80", "20443:443"', '"20443:443", "20080:80"')
    text = text.replace('"./site:/site:ro", "./config:/config"', '"./config:/config", "./site:/site:ro"')
    project.write(compose_yaml=text)
    assert not project.apply()


@pytest.mark.parametrize(
    ("path", "service"),
    [("db.conf", "db"), ("site/index.html", "web"), ("config/web.conf", "web"), ("app/main.py", "web")],
)
@pytest.mark.parametrize("how", ["byte", "mode"])
def test_changed_file_replaces_only_the_service_that_uses_it(
    project: Project, path: str, service: str, how: str
) -> None:
    file = project.folder / path
    if how == "mode":
        file.chmod(0o755)
    else:
        file.write_text(f"#{file.read_text()[1:]}")
    assert project.replaced() == {service}


def test_a_file_that_the_build_ignores_changes_nothing(project: Project) -> None:
    project.write(app__run_log="a line")
    assert not project.apply()


def test_folder_difference_lists_the_changed_files(project: Project) -> None:
    def config() -> str:
        params = project.ensemble().allocations["web"].workload.document()
        return str(next(file["bundle"] for file in params["files"] if file["path"] == "/config"))

    before = config()
    (project.folder / "config" / "web.conf").unlink()
    project.write(config__more__a_conf="a")
    assert describe_changed_files(project.owner, before, config()) == "2 files: 'more/a.conf', 'web.conf'"


def test_bundles_lost_by_the_site_are_not_reused_for_a_new_version(project: Project) -> None:
    shutil.rmtree(get_upload_store(project.owner).root)
    os.utime(project.folder / "site" / "index.html", (1, 1))
    params = project.revised().ensemble.allocations["web"].workload.document()
    assert all(map(get_upload_store(project.owner).has_bundle, Workload.from_params(params).bundles))


def test_a_new_value_of_a_secret_replaces_its_services_once(project: Project) -> None:
    project.secret("DB_PASSWORD", "the second password")
    assert project.replaced(ChangeTriggers.NOTHING) == set()
    assert project.replaced() == {"db"}
    assert project.revised().causes == {"db": ["the secret DB_PASSWORD has a new value"]}
    assert project.apply()
    assert not project.apply()
    project.settle()
    assert not project.apply()
    stored = [*Version.objects.values(), *Allocation.objects.values(), *AllocationSecrets.objects.values()]
    assert "password" not in str([list(row.values()) for row in stored])


def test_setting_a_secret_to_its_current_value_changes_nothing(project: Project) -> None:
    for value in ("the second password", "the first password"):
        project.secret("DB_PASSWORD", value)
    assert not project.apply()
    project.secret("DB_PASSWORD", "the third password")
    refresh_instance_secrets(project.serving("db"))
    assert not project.apply()


def test_secret_set_after_an_unrecorded_value_counts_as_changed(project: Project) -> None:
    AllocationSecrets.objects.all().delete()
    assert project.replaced() == set()
    project.secret("DB_PASSWORD", "the second password")
    assert project.replaced() == {"db"}


def test_changed_registry_login_replaces_no_service(project: Project) -> None:
    project.secret("login.registry.example.org", "alice:first")
    assert project.replaced() == set()


def test_applying_the_running_versions_file_reverts_an_update(project: Project) -> None:
    first = project.deployment.ensemble
    project.write(config__web_conf="threads = 4\n")
    assert project.apply()
    project.write(config__web_conf="threads = 2\n")
    assert serialize_ensemble(project.revised().ensemble) == first


class Registry:
    """Plays the registries; `tests/e2e/test_content.py` has a real one."""

    def __init__(self) -> None:
        self.tags = dict.fromkeys((DB, WORKER, PYTHON), OLD)
        self.asked: list[Workload] = []

    def __call__(self, workload: Workload, owner: object) -> str:
        self.asked.append(workload)
        if workload.image not in self.tags:
            raise Refusal("tag_unknown", "it does not exist")
        return self.tags[workload.image]


@pytest.fixture
def registry(project: Project, monkeypatch: pytest.MonkeyPatch) -> Registry:
    monkeypatch.setattr(WORKER_INTERFACES, "digest", made := Registry())
    for name, tag in (("db", DB), ("worker", WORKER), ("web", PYTHON)):
        Allocation.objects.filter(name=name).update(image=f"sha256:{name} {tag}@{OLD}")
    return made


@pytest.mark.parametrize(("tag", "service"), [(WORKER, "worker"), (PYTHON, "web")])
def test_pull_replaces_only_services_whose_tag_has_moved(
    project: Project, registry: Registry, tag: str, service: str
) -> None:
    assert not project.apply(ChangeTriggers.TAGS)
    registry.tags[tag] = NEW
    assert project.replaced() == set()
    assert project.replaced(ChangeTriggers.TAGS) == {service}
    assert project.revised(ChangeTriggers.TAGS).causes == {service: [f"the tag {tag} has moved"]}
    assert project.apply(ChangeTriggers.TAGS)
    project.settle()
    assert not project.apply()


def test_later_change_keeps_the_digest_found_by_pull(project: Project, registry: Registry) -> None:
    registry.tags[DB] = NEW
    assert project.apply(ChangeTriggers.TAGS)
    project.write(compose_yaml=COMPOSE.replace("UTC", "CET"))
    assert project.revised().ensemble.allocations["db"].workload.document()["image"] == f"{DB}@{NEW}"


def test_removing_a_digest_from_the_file_is_a_change(project: Project) -> None:
    project.write(compose_yaml=COMPOSE.replace(WORKER, f"{WORKER}@{OLD}"))
    assert project.apply()
    project.settle()
    project.write(compose_yaml=COMPOSE)
    assert project.replaced() == {"worker"}


def test_pull_uses_the_owners_registry_login_and_reports_failures(
    project: Project, registry: Registry
) -> None:
    project.secret("login.registry.example.org", "alice:first")
    del registry.tags[WORKER]
    with pytest.raises(Refusal, match=f"allocations.worker: cannot find out whether {WORKER} has moved"):
        project.apply(ChangeTriggers.TAGS)
    assert [one.registry_login.password for one in registry.asked] == ["first"] * 3


def test_image_reported_by_another_site_is_not_used_for_registry_lookups(
    project: Project, registry: Registry
) -> None:
    Allocation.objects.filter(name="web").update(image=f"sha256:web other.example.org/python:3@{OLD}")
    assert project.replaced(ChangeTriggers.TAGS) == {"web"}
    assert {one.image for one in registry.asked} == {DB, WORKER}


def test_rollback_replaces_services_that_ran_another_image_under_the_same_tag(
    project: Project, registry: Registry
) -> None:
    first = load_version_ensemble(project.deployment.version_id)
    for zone in ("CET", "UTC"):
        project.write(compose_yaml=COMPOSE.replace("UTC", zone))
        assert project.apply()
        project.settle()
    for image, causes in (("sha256:db", {}), ("sha256:other", {"db": ["that version ran another image"]})):
        Allocation.objects.filter(pk=project.serving("db").pk).update(image=image)
        back = assign_revisions(project.deployment, first, ChangeTriggers.EARLIER_IMAGE)
        assert (back.causes, back.ensemble == first) == (causes, bool(causes))


def test_deployment_from_release_0_2_is_not_replaced_until_it_changes(
    written: Project, tmp_path: Path
) -> None:
    with tarfile.open(get_release_source(V0_2)) as source:
        source.extractall(tmp_path / "release")  # noqa: S202
    copies = 'worker:1\n    ports: ["20081:80"]\n    deploy: {replicas: 2}\n'
    written.write(compose_yaml=COMPOSE.replace("worker:1\n", copies))
    written.deploy(tmp_path / "release")
    assert len(written.deployment.ensemble["V1"]["nodes"]) == 2
    assert not written.apply()
    written.write(app__main_py="print(2)\n")
    assert written.replaced() == {"web"}
    assert written.apply()
    written.settle()
    assert written.serving("web").workload.document()["keep_container"]
    assert not written.apply()
