"""The files that `deploy` and `plan` take."""

import os
from pathlib import Path

import click
import pytest

from dmsweb.cli.common.session import Session
from dmsweb.cli.compose.translate import translate_
from dmsweb.cli.deployments import plan
from dmsweb.cli.deployments.source import SourceOptions, load_ensemble_text

ENSEMBLE = (Path(__file__).parents[4] / "examples" / "hello.yaml").read_text(encoding="utf-8")
COMPOSE = "services: {web: {image: nginx}}\n"


@pytest.mark.parametrize("source", [ENSEMBLE, COMPOSE], ids=["ensemble", "compose"])
def test_piped_ensemble_is_read_once(monkeypatch: pytest.MonkeyPatch, source: str) -> None:
    sent: list[str] = []

    def call(session: Session, path: str, payload: dict[str, str]) -> dict[str, object]:
        sent.append(payload["Ensemble"])
        raise click.Abort

    monkeypatch.setattr(Session, "call", call)
    end, start = os.pipe()
    os.write(start, source.encode())
    os.close(start)
    try:
        with pytest.raises(click.Abort):
            plan.plan.main(["-f", str(Path("/dev/fd") / str(end))], standalone_mode=False)
    finally:
        os.close(end)
    assert len(sent) == 1
    assert "allocations:" in sent[0]


def test_low_port_is_kept_if_a_node_offers_it(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    file = tmp_path / "compose.yml"
    file.write_text("services: {web: {image: nginx, ports: ['80:80']}}\n")
    nodes = [{"public_ports": {"own_site": ports}} for ports in ("1024-65535", "80-65535")]
    monkeypatch.setattr(Session, "pages", lambda session, path: nodes)
    text, differs = load_ensemble_text(Session(), SourceOptions((str(file),)), strict=True)
    assert "public: 80\n" in text
    assert differs == []


def test_options_allowed_by_the_owner_are_not_reported_as_compose_differences(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    file = tmp_path / "compose.yml"
    file.write_text(
        "services: {web: {image: nginx, network_mode: host, privileged: true, volumes: ['/srv/a:/a', '/srv/b:/b']}}"
    )
    rows = [
        {"Allowance": "host_namespaces", "Path": "", "For": "everybody", "DID": ""},
        {"Allowance": "host_paths", "Path": "/srv/a", "For": "me", "DID": "did:key:me"},
        {"Allowance": "privileged", "Path": "", "For": "other", "DID": "did:key:other"},
    ]
    monkeypatch.setattr(Session, "call", lambda session, path: {"Allowances": rows})
    monkeypatch.setattr(Session, "get", lambda session, path: {"did": "did:key:me"})
    _, differs = load_ensemble_text(Session(), SourceOptions((str(file),)), strict=False)
    assert {one["path"] for one in differs} == {"services.web.privileged", "services.web.volumes[1]"}


@pytest.fixture
def folder(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> Path:
    """A project with an override, an `.env` file, and a folder below."""
    for name, text in {
        "compose.yml": "services: {web: {image: 'a:$TAG'}, tool: {image: b, profiles: [tools]}}",
        "compose.override.yml": "services: {web: {command: serve}}",
        "other.yml": "services: {other: {image: 'o:$TAG'}}",
        "more.yml": "services: {other: {command: more}}",
        "one.env": "TAG=one\nONE=1\n",
        "two.env": "TAG=two\n",
        ".env": "TAG=file\n",
        "below/x": "",
    }.items():
        (tmp_path / name).parent.mkdir(exist_ok=True)
        (tmp_path / name).write_text(text)
    for name in ("COMPOSE_FILE", "COMPOSE_PROFILES", "COMPOSE_ENV_FILES", "COMPOSE_PROJECT_NAME", "TAG"):
        monkeypatch.delenv(name, raising=False)
    monkeypatch.chdir(tmp_path)
    return tmp_path


@pytest.mark.parametrize(
    ("source", "environ", "said", "silent"),
    [
        (SourceOptions(()), {}, ["image: a:file", 'cmd: ["serve"]'], ["\n  tool:"]),
        (SourceOptions(("compose.yml",)), {"TAG": "mine"}, ["image: a:mine"], ["serve"]),
        (SourceOptions((), ("tools",)), {}, ["\n  tool:"], []),
        (SourceOptions(()), {"COMPOSE_PROFILES": "x, tools"}, ["\n  tool:"], []),
        (
            SourceOptions(()),
            {"COMPOSE_FILE": "other.yml:more.yml"},
            ["image: o:file", 'cmd: ["more"]'],
            ["\n  web:"],
        ),
        (
            SourceOptions(()),
            {"COMPOSE_FILE": "other.yml;more.yml", "COMPOSE_PATH_SEPARATOR": ";"},
            ['cmd: ["more"]'],
            ["\n  web:"],
        ),
        (SourceOptions((), (), ("one.env", "two.env")), {}, ["image: a:two"], []),
        (SourceOptions(()), {"COMPOSE_ENV_FILES": "two.env,one.env"}, ["image: a:one"], []),
    ],
)
def test_compose_files_profiles_and_variables_are_selected_as_docker_compose_does(
    folder: Path,
    monkeypatch: pytest.MonkeyPatch,
    source: SourceOptions,
    environ: dict[str, str],
    said: list[str],
    silent: list[str],
) -> None:
    for name, value in environ.items():
        monkeypatch.setenv(name, value)
    text, _ = load_ensemble_text(Session(), source, strict=True)
    assert [one for one in said if one not in text] == []
    assert [one for one in silent if one in text] == []


def test_translate_takes_the_profiles_and_variables_that_deploy_takes(
    folder: Path, monkeypatch: pytest.MonkeyPatch, capfd: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setenv("COMPOSE_PROFILES", "tools")
    monkeypatch.setenv("COMPOSE_ENV_FILES", "two.env")
    translate_.main(["compose.yml"], standalone_mode=False)
    assert (
        capfd.readouterr().out
        == load_ensemble_text(Session(), SourceOptions(("compose.yml",)), strict=True)[0]
    )


def test_dotenv_selects_the_compose_files_even_from_a_subfolder(
    folder: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(folder / "below")
    assert "a:file" in load_ensemble_text(Session(), SourceOptions(()), strict=True)[0]
    (folder / "below" / ".env").write_text("COMPOSE_FILE=../other.yml\nTAG=below\n")
    assert "o:below" in load_ensemble_text(Session(), SourceOptions(()), strict=True)[0]
