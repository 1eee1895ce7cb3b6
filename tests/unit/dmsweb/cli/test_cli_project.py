"""The command line takes the project from the folder as `deploy` does, and validates compose files."""

import json
from pathlib import Path
from typing import Any

import click
import pytest

from capabilities.rules.refusal import not_found
from deployments.ensemble.parse import parse_ensemble
from deployments.rules.names import derive_deployment_name
from dmsweb.cli.common.session import Session
from dmsweb.cli.deployments.project import resolve_deployment_and_services, resolve_deployment_name
from dmsweb.cli.deployments.source import SourceOptions, load_ensemble_text
from dmsweb.cli.main import run

SERVICES = "services:\n  web: {image: shop}\n  tool: {image: shop, profiles: [tools]}\n"


@pytest.fixture(autouse=True)
def folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    made = tmp_path / "My Shop"
    (made / "src").mkdir(parents=True)
    (made / "compose.yaml").write_text(SERVICES)
    monkeypatch.chdir(made)
    monkeypatch.setenv("DMS_HOME", str(tmp_path / "home"))
    return made


@pytest.mark.parametrize(
    ("files", "inside", "name"),
    [
        ({}, "", "myshop"),
        ({}, "src", "myshop"),
        ({"compose.override.yaml": "name: ${WHO:-named}"}, "", "named"),
        ({".env": "COMPOSE_PROJECT_NAME=outer"}, "src", "outer"),
        ({".env": "COMPOSE_PROJECT_NAME=outer", "src/.env": "COMPOSE_PROJECT_NAME=inner"}, "src", "inner"),
        ({".env": "COMPOSE_FILE=src/other.yaml", "src/other.yaml": SERVICES}, "", "src"),
        ({".env": "COMPOSE_PROJECT_NAME=магазин"}, "", "web"),
    ],
)
def test_default_deployment_name_matches_the_one_deploy_derives_from_the_folder(
    folder: Path, monkeypatch: pytest.MonkeyPatch, files: dict[str, str], inside: str, name: str
) -> None:
    for file, text in files.items():
        (folder / file).write_text(text)
    monkeypatch.chdir(folder / inside)
    deployed = parse_ensemble(
        load_ensemble_text(Session(), SourceOptions(()), strict=False)[0]
    ).require_ensemble()
    assert resolve_deployment_name(Session(), "") == derive_deployment_name(deployed) == name


def test_a_folder_without_a_project_asks_for_a_name(folder: Path) -> None:
    (folder / "compose.yaml").unlink()
    with pytest.raises(click.UsageError, match="name the deployment"):
        resolve_deployment_name(Session(), "")


def test_argument_is_a_service_name_only_if_no_deployment_has_that_name() -> None:
    class WithTool(Session):
        def deployment(self, key: str) -> dict[str, Any]:
            if key != "tool":
                raise not_found("deployment", key)
            return {}

    assert resolve_deployment_and_services(WithTool(), ["web", "tool"]) == ("myshop", ("web", "tool"))
    assert resolve_deployment_and_services(WithTool(), ["web-2~3"]) == ("myshop", ("web-2~3",))
    assert resolve_deployment_and_services(WithTool(), ["tool", "web"]) == ("tool", ("web",))
    assert resolve_deployment_and_services(WithTool(), ["other"]) == ("other", ())


def test_validate_takes_the_compose_file_of_the_folder(capsys: pytest.CaptureFixture[str]) -> None:
    assert run(["validate", "--strict"]) == run(["validate", "compose.yaml", "--profile", "tools"]) == 0
    assert (
        capsys.readouterr().out == "compose.yaml: valid, 1 allocation\ncompose.yaml: valid, 2 allocations\n"
    )


def test_validate_names_the_file_and_line_of_an_error(
    folder: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    (folder / "compose.override.yaml").write_text("services:\n  web:\n    enviroment: {A: b}\n")
    assert run(["validate"]) == 1
    assert capsys.readouterr().out.startswith("compose.override.yaml:3:5: error: services.web.enviroment")


def test_difference_from_docker_compose_is_a_warning(
    folder: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    (folder / "compose.yaml").write_text(SERVICES + "networks: {lan: {driver: macvlan}}\n")
    assert run(["validate", "--json", "--strict"]) == 1
    document = json.loads(capsys.readouterr().out)
    assert (document["valid"], [one["line"] for one in document["warnings"]]) == (True, [4])
