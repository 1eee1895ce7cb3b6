"""Docker Compose is the judge: each case runs with it and here, and a difference that `deploy` does not list fails.

A case is a folder in `cases/` with a compose file. Each service ends, or prints `end` as its last line. `before.sh`
prepares the folder, and each line of `allow.txt` holds the arguments of one `dms allow`. On Podman, both
sides get the case's `podman.yaml` as their override file. It takes out what cannot run there, and says why.
"""

import os
import shlex
import shutil
import subprocess
from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.e2e.judge.facts import silent_differences
from tests.e2e.judge.sides import PATIENCE_S, on_site, with_compose
from tests.support.engine import is_podman
from workers.images import base

CASES = Path(__file__).with_name("cases")
# Few other tests run merged files, a start order or changed capabilities, and `members` covers the most fields.
RELEASE_CASES = ("members", "merging", "order", "rights")


def list_cases():
    """Return all cases. Only a soak runs those outside `RELEASE_CASES`, and repeats all on the newer engines."""
    others = sorted({folder.name for folder in CASES.iterdir()} - set(RELEASE_CASES))
    return [*RELEASE_CASES, *(pytest.param(name, marks=pytest.mark.soak) for name in others)]


def prepared(case, folder):
    """Copy a case for one side. Both copies have the same name, which is the project's."""
    copy = folder / f"{case}-{os.getpid()}"
    shutil.copytree(CASES / case, copy, symlinks=True)
    if is_podman() and (copy / "podman.yaml").exists():
        (copy / "compose.override.yaml").symlink_to("podman.yaml")
    if (copy / "before.sh").exists():
        subprocess.run(["sh", "-e", "before.sh"], cwd=copy, check=True, timeout=PATIENCE_S)
    return copy


@pytest.mark.timeout(3 * PATIENCE_S)
@pytest.mark.parametrize("case", list_cases())
def test_compose_file_behaves_as_in_docker_compose(case, site, docker_client, tmp_path, monkeypatch):
    engine = docker_client.api
    base.ensure_base_image(engine, timeout_s=PATIENCE_S)
    theirs = with_compose(prepared(case, tmp_path / "compose"), engine)
    folder = prepared(case, tmp_path / "site")
    monkeypatch.chdir(folder)
    allowed = (folder / "allow.txt").read_text().splitlines() if (folder / "allow.txt").exists() else []
    with ExitStack() as undo:
        for words in map(shlex.split, allowed):
            site.cli("allow", *words)
            undo.callback(site.cli, "allow", *words, "--withdraw")
        ours = on_site(engine, site, list(theirs.facts))
    assert ours.printed == theirs.printed
    assert ours.facts.keys() == theirs.facts.keys()
    silent = [
        line
        for name, facts in theirs.facts.items()
        for line in silent_differences(name, facts, ours.facts[name], ours.listed)
    ]
    assert not silent, "\n".join(silent)


def test_difference_from_compose_counts_unless_deploy_reports_the_field():
    theirs, ours = {"User": "7", "variable A": "A="}, {"User": "8"}
    assert len(silent_differences("web", theirs, ours, ["services.db.user"])) == 2
    assert silent_differences("web", theirs, ours, ["services.web.user", "services.web.env_file[0]"]) == []
