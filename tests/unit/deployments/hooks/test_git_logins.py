"""The login for a private repository reaches its server, and nobody else."""

from dataclasses import replace
from pathlib import Path

import pytest

from capabilities.rules.refusal import Refusal
from deployments.app_templates.library import FORM_SUFFIX
from deployments.formats.repository import Repository
from tests.support.deployments.hooks import TOKEN, HookedDeployment
from tests.support.git_server import run_git, serve_repositories
from workers.uploads.git import fetch_git_commit
from workers.uploads.store import BundleStore
from workers.uploads.web import ALLOWED_VARIABLE, can_send_login

pytestmark = pytest.mark.ci

LOGIN = "ada:s3cr3t"


@pytest.fixture
def top(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    monkeypatch.setenv(ALLOWED_VARIABLE, "127.0.0.1")
    run_git(tmp_path, "init", "-q", "-b", "main", "app")
    run_git(tmp_path / "app", "commit", "-q", "--allow-empty", "-m", "Begin")
    return tmp_path


def fetch(top: Path, url: str, login: str) -> str:
    repository = replace(Repository.parse(f"{url}/app/.git"), login=login.encode())
    assert login not in repr(repository)
    return fetch_git_commit(BundleStore(top / "store"), repository).commit


def test_no_credentials_are_sent_to_a_public_repository(top: Path) -> None:
    seen: list[str] = []
    with serve_repositories(top, seen=seen) as url:
        fetch(top, url, "an expired token")
    assert seen == ["", ""]


def test_a_login_does_not_follow_a_redirection_to_another_server(top: Path) -> None:
    seen: list[str] = []
    with (
        serve_repositories(top, login=LOGIN, seen=seen) as other,
        serve_repositories(top, login=LOGIN, moved_to=other) as url,
    ):
        with pytest.raises(Refusal, match="shows no repository to the login") as caught:
            fetch(top, url, LOGIN)
        assert seen == [""]
        assert "s3cr3t" not in str(caught.value.to_problem())
        assert fetch(top, other, LOGIN) == run_git(top / "app", "rev-parse", "HEAD")


def test_credentials_need_https_unless_the_operator_allows_the_host(top: Path) -> None:
    urls = ("https://example.org/a", "http://127.0.0.1:3000/a", "http://example.org/a")
    assert list(map(can_send_login, urls)) == [True, True, False]


def test_login_secret_name_matches_only_one_host() -> None:
    assert Repository.parse("https://Example.org:8443/lab/train.git#main").login_secret_names == [
        "git.example.org_8443__lab__train",
        "git.example.org_8443__lab",
        "git.example.org_8443",
    ]
    assert Repository.parse("https://example.org__lab.other.org/train.git").login_secret_names == []


def test_repository_secret_takes_precedence_over_the_host_secret(hooked: HookedDeployment) -> None:
    hooked.scene.ask("secret/set", Name=hooked.secret, Secret="another")
    hooked.scene.ask("secret/set", Name=f"{hooked.secret}__shop", Secret=f"git:{TOKEN}")
    assert hooked.scene.ask("files/git", Address=hooked.url)["Commit"] == run_git(
        hooked.folder, "rev-parse", "HEAD"
    )


def test_templates_come_from_a_private_repository(hooked: HookedDeployment) -> None:
    scene, library = hooked.scene, Path(__file__).parents[4] / "examples" / "templates"
    form = min(library.glob(f"*{FORM_SUFFIX}"))
    for file in library.glob(f"{form.name.removesuffix(FORM_SUFFIX)}.*"):
        (hooked.folder / file.name).write_bytes(file.read_bytes())
    hooked.commit("templates")
    assert scene.refusal("/dms/node/template/add", scene.root, Address=hooked.url).code == "repository_failed"
    scene.ask("secret/set", scene.root, Name=hooked.secret, Secret=TOKEN)
    assert scene.ask("/dms/node/template/add", scene.root, Address=hooked.url)["Templates"]
