"""A Git repository stands in place of a folder: for `run`, and in a compose file."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.git_server import run_git, serve_repositories
from tests.support.live.operations import (
    IMAGE,
    remove_all_work,
    shut_down,
    wait_for_built_image,
    wait_for_status,
)
from tests.support.require import require
from tests.support.site import Site

COMPOSE = "services:\n  web:\n    build: {address}\n    command: sleep 600\n    init: true\n"


@pytest.fixture(scope="module")
def address(site: Site, tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    """A repository with a script and a Dockerfile."""
    require("docker")
    top = tmp_path_factory.mktemp("git")
    folder = top / "train"
    folder.mkdir()
    (folder / "train.sh").write_text("echo trained from git")
    (folder / "Dockerfile").write_text(f"FROM {IMAGE}\nCOPY train.sh /\nRUN sh /train.sh > /made\n")
    run_git(folder, "init", "-q", "-b", "main")
    run_git(folder, "add", ".")
    run_git(folder, "commit", "-qm", "Begin")
    with serve_repositories(top) as url:
        yield f"{url}/train/.git"
    remove_all_work(site)


def test_run_uploads_a_git_repository(site: Site, address: str) -> None:
    done = site.cli("run", "--upload", f"{address}#main", IMAGE, "--", "sh", "train.sh")
    assert done.stdout == "trained from git\n"
    assert "is at commit" in done.stderr


def test_a_compose_file_builds_from_a_repository(site: Site, address: str, tmp_path: Path) -> None:
    (tmp_path / "compose.yaml").write_text(COMPOSE.format(address=address))
    key = str(site.json("deploy", "-f", str(tmp_path / "compose.yaml"))["id"])
    wait_for_status(site, key, "Running")
    assert site.cli("exec", key, "--", "cat", "/made").stdout == "trained from git\n"
    wait_for_built_image(site, "-web")
    shut_down(site, key)
