"""REST takes compose files with their project folders, and says when to ask again for results."""

import io
import tarfile
from pathlib import Path

import pytest
from django.utils import timezone

from deployments.engine.advance import deployment_advance
from deployments.models import Allocation, Deployment
from deployments.uploads.services import get_upload_store
from deployments.versions.selectors import load_version_ensemble
from dmsweb.client.uploads.scan import scan_into_bundle
from dmsweb.pages.api_reference import StoredDocument
from tests.support.deployments import factories
from tests.support.folders import write_files
from tests.support.storage.file_store import read_files
from tests.support.web.people import People
from tests.support.web.rest import JOB, TASK, ApiClient, create_lent_node
from workers.uploads.tar_upload import TarUpload

pytestmark = [pytest.mark.ci, pytest.mark.django_db(databases="__all__")]


def upload_folder(people: People, folder: Path, files: dict[str, str]) -> str:
    """Upload for bob as the command line does, whose small files share chunks."""
    for name, text in files.items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_text(text)
    store = get_upload_store(people.identity("bob"))
    return store.commit_bundle(scan_into_bundle(folder, lambda _, data: store.add(data)).digest).digest


def upload_archive(people: People, folder: Path, files: dict[str, str]) -> str:
    with tarfile.open(fileobj=(archive := io.BytesIO()), mode="w") as tar:
        tar.add(write_files(folder, files), ".")
    return TarUpload(get_upload_store(people.identity("bob"))).store_archive([archive.getvalue()]).digest


PROJECT = {".env": "RATE=0.1", "app/deploy_key": "-----BEGIN PRIVATE KEY-----", "app/main.py": "A"}
MOUNTS_ALL = {"image": "base", "volumes": [".:/work:ro"]}


@pytest.mark.parametrize(
    ("service", "added", "outcome"),
    [
        (
            MOUNTS_ALL,
            {},
            "the mounted folder . has credentials, which are not sent unasked: .env, app/deploy_key",
        ),
        (MOUNTS_ALL, {".dmsignore": ".*\n**/*_key"}, {"app/main.py"}),
        (MOUNTS_ALL, {".dmsignore": ".*\n!app/deploy_key"}, {"app/main.py", "app/deploy_key"}),
        ({"image": "base", "volumes": ["./app:/app:ro"]}, {".dmsignore": "!app"}, "unasked: app/deploy_key"),
        (
            {"image": "base", "volumes": ["./app:/app:ro"]},
            {".dmsignore": "!app/deploy_key"},
            {"main.py", "deploy_key"},
        ),
        ({"image": "base", "volumes": ["./.env:/.env:ro"]}, {}, {".env"}),
        (
            {"build": "app"},
            {"app/Dockerfile": "FROM base\nCOPY . ."},
            "the build of app would copy credentials",
        ),
        ({"build": "app"}, {"app/Dockerfile": "FROM base\nCOPY main.py ."}, {"Dockerfile", "main.py"}),
    ],
)
def test_credentials_of_an_archive_travel_only_if_named(
    people: People, tmp_path: Path, service: dict[str, object], added: dict[str, str], outcome: str | set[str]
) -> None:
    upload = upload_archive(people, tmp_path, PROJECT | added)
    ensemble = {"services": {"web": service | {"command": "train $RATE"}}}
    created = ApiClient(people.bob)("post", "deployments/", ensemble=ensemble, upload=upload)
    if isinstance(outcome, str):
        assert (created.status_code, outcome in created.json()["detail"]) == (422, True), created.json()
        return
    assert created.status_code == 201, created.json()
    workload = load_version_ensemble(Deployment.objects.get().version_id).allocations["web"].workload
    (bundle,) = workload.bundles
    assert read_files(get_upload_store(people.identity("bob")), bundle).keys() == outcome
    assert list(workload.cmd) == ["train", "0.1"]


@pytest.mark.parametrize(("dmsignore", "status"), [(".env", 422), ("!.env", 201)])
def test_ensemble_cannot_mount_an_archive_with_credentials(
    people: People, tmp_path: Path, dmsignore: str, status: int
) -> None:
    upload = upload_archive(people, tmp_path, {".env": "A=1", ".dmsignore": dmsignore})
    execution = {"type": "docker", "image": "base", "files": [{"path": "/work", "bundle": upload}]}
    task = factories.make_allocation(executor="docker", execution=execution)
    created = ApiClient(people.bob)("post", "deployments/", ensemble=factories.make_ensemble({"job": task}))
    assert created.status_code == status, created.json()
    assert status == 201 or "has credentials" in created.json()["detail"]


def test_compose_file_can_refer_to_files_of_its_upload(people: People, tmp_path: Path) -> None:
    (tmp_path / "current").symlink_to("conf")
    files = {".env": "RATE=0.1\nCOMPOSE_PROFILES=gpu", "conf/a": "A", "conf/b": "B", "conf2/c": "C"}
    files |= {"app/Dockerfile": "FROM base", "app/.dockerignore": "junk", "app/junk": "J"}
    upload = upload_folder(people, tmp_path, files)
    service = {
        "build": "app",
        "profiles": ["gpu"],
        "command": "train $RATE",
        "volumes": ["./conf:/conf:ro", "./current/a:/a:ro"],
    }
    request = {"ensemble": {"services": {"web": service}}, "upload": upload}
    created = ApiClient(people.bob)("post", "deployments/", **request)
    assert created.status_code == 201, created.json()
    workload = load_version_ensemble(Deployment.objects.get().version_id).allocations["web"].workload
    store = get_upload_store(people.identity("bob"))
    assert list(workload.cmd) == ["train", "0.1"]
    assert {file.path: read_files(store, file.bundle) for file in workload.files} == {
        "/conf": {"a": b"A", "b": b"B"},
        "/a": {"a": b"A"},
    }
    assert set(read_files(store, workload.build.context)) == {"Dockerfile", ".dockerignore"}
    store.verify(upload)
    assert ApiClient(people.charlie)("post", "deployments/", **request).json()["title"] == "files missing"
    assert (
        "bundle" in ApiClient(people.bob)("post", "deployments/", ensemble=TASK, upload=upload).json()["hint"]
    )


def test_examples_of_the_api_reference_are_accepted(people: People) -> None:
    examples = {
        path.removeprefix("/api/v1/"): body["example"]
        for path, operations in StoredDocument().get_schema()["paths"].items()
        for body in operations.get("post", {}).get("requestBody", {}).get("content", {}).values()
        if "example" in body
    }
    assert examples.keys() >= {"deployments/", "dms/node/deployment/new"}
    for path, example in examples.items():
        response = ApiClient(people.bob)("post", path, **example)
        assert response.status_code in (200, 201), (path, response.json())
        Deployment.objects.update(name="earlier")


@pytest.mark.parametrize("with_upload", [False, True])
def test_compose_file_cannot_read_files_of_the_server(
    people: People, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, with_upload: bool
) -> None:
    upload = upload_folder(people, tmp_path / "project", {"a": ""}) if with_upload else None
    (tmp_path / ".env").write_text("PRIVATE=leaked")
    (tmp_path / "other.yaml").write_text("services: {other: {image: leaked}}")
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("PRIVATE", "leaked")
    bob = ApiClient(people.bob)
    for folder in (".", tmp_path, "../" * 20 + str(tmp_path)):
        for service, top in (
            ({"command": "echo $PRIVATE", "environment": ["PRIVATE"]}, {}),
            ({"env_file": f"{folder}/.env"}, {}),
            ({"configs": ["c"]}, {"configs": {"c": {"file": f"{folder}/.env"}}}),
            ({}, {"include": [f"{folder}/other.yaml"]}),
        ):
            compose = {"services": {"web": {"image": "base", **service}}, **top}
            answer = bob("post", "deployments/", ensemble=compose, upload=upload)
            assert answer.status_code in (201, 422) and b"leaked" not in answer.content
            assert "bundle" not in answer.json().get("source", "")


def test_errors_and_differences_name_the_lines_of_the_compose_file(people: People) -> None:
    bob = ApiClient(people.bob)
    invalid = bob("post", "deployments/", ensemble="services:\n  web: 5")
    assert invalid.json()["detail"].startswith("the compose file is invalid: line 2: services.web")
    differing = "services:\n  web:\n    image: base\n    external_links: [other]"
    assert bob("post", "deployments/", ensemble=differing, strict=True).status_code == 422
    warnings = bob("post", "deployments/", ensemble=differing).json()["result"]["warnings"]
    assert ("services.web.external_links", 4) in [(warning["path"], warning["line"]) for warning in warnings]


@pytest.mark.parametrize("name", ["", "My Shop", "Bücher", "商店"])
def test_resubmitting_the_same_compose_file_changes_nothing(people: People, name: str) -> None:
    bob, compose = (
        ApiClient(people.bob),
        "services: {db: {image: base, volumes: ['data:/data']}}\nvolumes: {data: }",
    )
    key = bob("post", "deployments/", ensemble=compose, name=name).json()["id"]
    assert bob("post", f"deployments/{key}/plan/", ensemble=compose).status_code == 200
    assert bob("put", f"deployments/{key}/", ensemble=compose).json()["result"]["changed"] is False


def test_results_response_has_retry_after_only_if_retrying_can_succeed(
    people: People, caplog: pytest.LogCaptureFixture
) -> None:
    bob = ApiClient(people.bob)

    def ask(path: str = "deployments/train/results/") -> tuple[int, str | None]:
        answer = bob("get", path)
        return answer.status_code, answer.get("Retry-After")

    key = bob("post", "deployments/", ensemble=JOB).json()["id"]
    assert ask() == (503, "5")
    assert "Service Unavailable" not in caplog.text
    assert ask("deployments/train/results/?allocation=other") == (400, None)
    assert ask(f"deployments/{people.deploy().pk}/results/") == (409, None)
    deployment_advance(key)
    allocation = f"allocations/{Allocation.objects.get().pk}"
    assert ask(f"{allocation}/results/") == (409, "5")
    Deployment.objects.update(status="Completed", completed_at=timezone.now())
    Allocation.objects.update(status="completed", attempt=1, ended_at=timezone.now())
    assert ask() == (409, None)
    Allocation.objects.update(node=create_lent_node())
    assert ask() == ask(f"{allocation}/results/") == (503, "1")
    assert ask(f"{allocation}/files/content/?path=/out")[1] == "1"


@pytest.mark.parametrize(
    ("path", "fields"),
    [("deployments", {}), ("arrays", {"indices": "0-1"}), ("schedules", {"when": "@daily"})],
)
def test_a_repeated_compose_file_creates_its_work_once(
    people: People, tmp_path: Path, path: str, fields: dict[str, str]
) -> None:
    bob, body = (
        ApiClient(people.bob),
        {"ensemble": JOB, "upload": upload_folder(people, tmp_path, {"a": ""}), **fields},
    )
    first, second = (
        bob.client.post(f"/api/v1/{path}/", body, format="json", headers={"Idempotency-Key": "once"})
        for _ in range(2)
    )
    assert (second.status_code, second.json()["id"]) == (201, first.json()["id"])
    assert bob("get", f"{path}/").json()["total"] == 1
