"""A site takes templates from a Git repository, and brings them up to date."""

import json
from collections.abc import Iterator
from pathlib import Path

import pytest

from capabilities.rules.refusal import Refusal
from deployments.app_templates.library import load_templates
from deployments.app_templates.services import (
    add_template_source,
    iter_template_sources,
    remove_template_source,
)
from deployments.worker_interfaces import WORKER_INTERFACES
from tests.support.deployments.factories import make_node
from tests.support.git_server import run_git, serve_repositories
from workers.uploads.git import fetch_git_commit
from workers.uploads.store import BundleStore
from workers.uploads.web import ALLOWED_VARIABLE

pytestmark = [pytest.mark.ci, pytest.mark.django_db]


def write(folder: Path, name: str, text: str, **fields: object) -> None:
    (folder / f"{name}.yaml").write_text(text)
    (folder / f"{name}.form.json").write_text(json.dumps({"name": name.title(), "fields": fields}))
    run_git(folder, "add", ".")
    run_git(folder, "commit", "-qm", f"Change {name}")


@pytest.fixture
def repository(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[tuple[Path, str]]:
    """A repository on a server of its own, and its address."""
    make_node()
    monkeypatch.setenv(ALLOWED_VARIABLE, "127.0.0.1")
    monkeypatch.setattr(WORKER_INTERFACES, "files", lambda did: BundleStore.for_owner(tmp_path, did))
    monkeypatch.setattr(WORKER_INTERFACES, "repository", fetch_git_commit)
    folder = tmp_path / "served" / "lab.git"
    folder.mkdir(parents=True)
    run_git(folder, "init", "-q", "-b", "main")
    write(folder, "flow", "a: {{ a }}\n", a={"default": "1"})
    write(folder, "wrong", "a: {{ b }}\n", a={})
    with serve_repositories(folder.parent) as url:
        yield folder, f"{url}/lab.git/.git"


def test_a_repository_gives_templates_until_it_is_removed(
    repository: tuple[Path, str], tmp_path: Path
) -> None:
    (folder, address), own = repository, tmp_path / "templates"
    added = add_template_source(own, address)
    assert (added.templates, added.wrong) == (("flow",), ("wrong: the form has no field for b",))
    assert load_templates(own)["flow"].title == "Flow"
    write(folder, "wrong", "a: {{ a }}\n", a={})
    assert add_template_source(own, address).templates == ("flow", "wrong")
    (listed,) = iter_template_sources(own)
    assert listed.commit == run_git(folder, "rev-parse", "HEAD")
    remove_template_source(own, listed.name)
    assert "flow" not in load_templates(own)
    assert not list(own.iterdir())


def test_a_repository_without_templates_changes_nothing(repository: tuple[Path, str], tmp_path: Path) -> None:
    (folder, address), own = repository, tmp_path / "templates"
    before = add_template_source(own, address)
    run_git(folder, "rm", "-q", "flow.yaml")
    run_git(folder, "commit", "-qm", "Remove it")
    with pytest.raises(Refusal, match="has no templates") as refused:
        add_template_source(own, address)
    assert len(refused.value.reasons) == 2
    assert list(iter_template_sources(own)) == [before]
