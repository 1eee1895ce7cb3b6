"""The operator's logins are read as `docker login` leaves them; a broken part costs nothing but itself."""

import base64
import json
import os
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from capabilities.config.numbers import NUMBERS
from deployments.ensemble.workload.model import Workload
from workers.images import logins
from workers.images.logins import RegistryAuth, find_workload_login, load_operator_login

pytestmark = pytest.mark.ci

SECRET = "S3cr3t"
AUTH = {"auth": base64.b64encode(f"user:{SECRET}".encode()).decode()}
FOUND = json.dumps({"ServerURL": "x", "Username": "helped", "Secret": SECRET})


@pytest.fixture
def config(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    monkeypatch.setenv("DOCKER_CONFIG", str(tmp_path))
    monkeypatch.setenv("PATH", f"{tmp_path}{os.pathsep}{os.environ['PATH']}")
    return tmp_path / "config.json"


def helper(config: Path, script: str) -> None:
    program = config.with_name("docker-credential-mine")
    program.write_text(f"#!/bin/sh\n{script}\n")
    program.chmod(0o755)


def sent(login: RegistryAuth) -> dict[str, Any]:
    return {name.lower(): value for name, value in json.loads(base64.urlsafe_b64decode(login.header)).items()}


@pytest.mark.parametrize(
    ("key", "repository"),
    [
        ("registry.example.org:5000", "registry.example.org:5000/lab/tool"),
        ("https://registry.example.org/v2/", "registry.example.org/tool"),
        ("https://index.docker.io/v1/", "alpine"),
        ("https://index.docker.io/v1/", "docker.io/library/alpine"),
    ],
)
def test_a_login_is_found_by_its_registry(key: str, repository: str, config: Path) -> None:
    config.write_text(json.dumps({"auths": {key: AUTH, "other.example.org": {"auth": "%"}}}))
    found = sent(load_operator_login(repository))
    assert (found["username"], found["password"]) == ("user", SECRET)
    assert load_operator_login("elsewhere.example.org/tool") == RegistryAuth()


@pytest.mark.parametrize(
    ("script", "name", "fault"),
    [
        (f"echo '{FOUND}'", "helped", ""),
        ("echo 'credentials not found in native keychain'; exit 1", "user", ""),
        ("echo 'no pinentry' >&2; exit 2", "user", "docker-credential-mine failed: no pinentry"),
        (f"echo {SECRET}", "user", "docker-credential-mine gave an invalid answer"),
        ("exec sleep 60", "user", "docker-credential-mine did not answer"),
    ],
)
def test_credential_helper_takes_precedence_and_its_failure_is_not_fatal(
    script: str, name: str, fault: str, config: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    patience_s = 2.0 if "sleep" in script else 60.0
    monkeypatch.setattr(logins, "NUMBERS", replace(NUMBERS, docker_login_s=patience_s))
    helper(config, script)
    config.write_text(
        json.dumps({"credHelpers": {"r.example.org": "mine"}, "auths": {"r.example.org": AUTH}})
    )
    found = load_operator_login("r.example.org/tool")
    assert sent(found)["username"] == name
    assert found.fault.startswith(fault) and SECRET not in found.fault


@pytest.mark.parametrize("text", ["{", '{"auths": {"r.example.org": {"auth": "%"}}}', '{"auths": 7}'])
def test_damaged_docker_config_gives_no_login_and_a_reason(text: str, config: Path) -> None:
    config.write_text(text)
    found = load_operator_login("r.example.org/tool")
    assert found.header == "" and "config.json cannot be used" in found.fault


def test_workload_can_supply_its_own_registry_login() -> None:
    given = {"registry_login": {"username": "me", "password": SECRET}}
    login = find_workload_login(Workload.from_params(given))
    assert login is not None and sent(login) == {"username": "me", "password": SECRET}
    assert find_workload_login(Workload()) is None
