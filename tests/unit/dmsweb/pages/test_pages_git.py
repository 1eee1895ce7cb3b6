"""The form makes a deployment from the address of a Git repository."""

import pytest

from deployments.ensemble.parse import parse_ensemble
from deployments.worker_interfaces import WORKER_INTERFACES
from tests.support.git_server import run_git, serve_repositories
from workers.uploads.git import fetch_git_commit
from workers.uploads.store import BundleStore
from workers.uploads.web import ALLOWED_VARIABLE

pytestmark = pytest.mark.ci

DOCKERFILE = "FROM dms.local/base:1\n"


@pytest.fixture
def read(people, tmp_path, monkeypatch):
    """Return a function that serves a repository with these files, and gives its address to the form."""
    monkeypatch.setenv(ALLOWED_VARIABLE, "127.0.0.1")
    monkeypatch.setattr(WORKER_INTERFACES, "files", lambda did: BundleStore.for_owner(tmp_path, did))
    monkeypatch.setattr(WORKER_INTERFACES, "repository", fetch_git_commit)

    def answer(files):
        folder = tmp_path / "served" / "shop.git"
        for name, text in files.items():
            (folder / name).parent.mkdir(parents=True, exist_ok=True)
            (folder / name).write_text(text)
        for words in (("init", "-q", "-b", "main"), ("add", "."), ("commit", "-qm", "Begin")):
            run_git(folder, *words)
        with serve_repositories(folder.parent) as url:
            form = {"act": "git", "start": "git", "address": f"{url}/shop.git/.git"}
            return people.client("bob").post("/deployments/new/", form)

    return answer


def test_repository_compose_file_is_deployed_with_its_variables_and_build_folders(read):
    compose = "name: shop\nservices: {web: {build: ./web}, db: {image: 'db:${TAG}'}}"
    page = read({"compose.yaml": compose, ".env": "TAG=7", "web/Dockerfile": DOCKERFILE})
    made = parse_ensemble(page.context["source"]).require_ensemble().allocations
    assert made["db"].workload.image == "db:7" and made["web"].workload.build


def test_a_dockerfile_alone_becomes_one_service(read):
    (only,) = (
        parse_ensemble(read({"Dockerfile": DOCKERFILE}).context["source"])
        .require_ensemble()
        .allocations.values()
    )
    assert only.workload.build and only.type == "service"


def test_repository_without_compose_file_or_dockerfile_is_refused(read):
    page = read({"README": "nothing"})
    assert page.status_code == 422 and "no compose file and no Dockerfile" in page.text
