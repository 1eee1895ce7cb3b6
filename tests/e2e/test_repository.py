"""A Git repository stands in place of a folder for `run`."""

from collections.abc import Iterator

import pytest

from tests.support.git_server import run_git, serve_repositories
from tests.support.live.operations import (
    IMAGE,
    remove_all_work,
)
from tests.support.require import require
from tests.support.site import Site


@pytest.fixture(scope="module")
def address(site: Site, tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    """A repository with a script."""
    require("docker")
    top = tmp_path_factory.mktemp("git")
    folder = top / "train"
    folder.mkdir()
    (folder / "train.sh").write_text("echo trained from git")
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
