"""A project with a database, a web service that is built, and a worker."""

import shutil
from pathlib import Path
from typing import Any

import pytest

from capabilities.services import ensure_user_identity
from dmsweb.accounts.services import create_user
from dmsweb.home import Home
from node.outside import OUTSIDE as NODE
from tests.support.deployments import factories
from tests.support.deployments.compose_project import COMPOSE, Project


@pytest.fixture
def written(db: None, monkeypatch: pytest.MonkeyPatch, settings: Any, tmp_path: Path) -> Project:
    """The project before it is deployed."""
    monkeypatch.setattr(NODE, "probe", None)
    shutil.copytree(settings.DMS_HOME.root / "secrets", tmp_path / "home" / "secrets")
    settings.DMS_HOME = Home(tmp_path / "home")
    made = Project(factories.make_node(), ensure_user_identity(create_user("alice")), tmp_path / "shop")
    made.secret("DB_PASSWORD", "the first password")
    made.write(
        compose_yaml=COMPOSE,
        db_conf="fsync = on\n",
        site__index_html="welcome\n" * 10_000,
        config__web_conf="threads = 2\n",
        app__Dockerfile="FROM registry.example.org/python:3\nCOPY . /app\n",
        app__main_py="print(1)\n",
        app___dockerignore="*.log\n",
    )
    return made


@pytest.fixture
def project(written: Project) -> Project:
    written.deploy()
    return written
