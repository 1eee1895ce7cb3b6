"""A deployment whose files come from a private repository on the loopback interface, and its hook."""

import shutil
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from django.core.cache import cache

from dmsweb.home import Home
from tests.support.deployments.hooks import TOKEN, HookedDeployment
from tests.support.deployments.scene import Scene
from tests.support.git_server import run_git, serve_repositories
from workers.uploads.web import ALLOWED_VARIABLE


@pytest.fixture
def hooked(
    scene: Scene, monkeypatch: pytest.MonkeyPatch, settings: Any, tmp_path: Path
) -> Iterator[HookedDeployment]:
    monkeypatch.setenv(ALLOWED_VARIABLE, "127.0.0.1")
    cache.clear()
    shutil.copytree(settings.DMS_HOME.root / "secrets", tmp_path / "home" / "secrets")
    settings.DMS_HOME = Home(tmp_path / "home")
    (folder := tmp_path / "shop").mkdir()
    run_git(folder, "init", "-q", "-b", "main")
    with serve_repositories(tmp_path, login=f"git:{TOKEN}") as url:
        made = HookedDeployment(scene, folder, f"{url}/shop/.git")
        made.commit("first")
        scene.ask("secret/set", Name=made.secret, Secret=f"{TOKEN}\n")
        scene.run(made.tree())
        made.hook()
        yield made
