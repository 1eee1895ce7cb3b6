"""People's text stays text on every way into an ensemble, and nothing that they give is dropped without a word."""

import json
import os
import subprocess
from pathlib import Path
from typing import Any

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from capabilities.rules.refusal import Refusal
from deployments.app_templates.library import load_templates
from deployments.app_templates.rules import extract_template_values, render_template
from deployments.compose.translation import translate_compose
from deployments.containers.rules import build_container_ensemble
from deployments.ensemble.parse import parse_ensemble
from deployments.ensemble.text.shorthand import ShorthandError
from dmsweb.client.env_files import resolve_env_options
from dmsweb.client.single_task import SingleTask, dump_escaped_ensemble
from dmsweb.client.uploads.compose import FILES_MAX, make_folder_lister, translate_compose_files
from tests.support.placeholders import resolve_text
from tests.support.require import ROOT

PIECES = ["{{ name }}", "{$name}", "${HOME}", "$${A}", "${A:-${B}}", "$", "{", "}", "${", "x", "#", '"', "\\"]
TEXTS = st.lists(st.sampled_from(PIECES), min_size=1, max_size=4).map("".join)
LARGE = "A=some value\n" * 100_000


def params(ensemble: str | None) -> Any:
    (spec,) = parse_ensemble(ensemble or "").require_ensemble().allocations.values()
    return spec.workload.document()


def run(**options: Any) -> Any:
    return params(
        dump_escaped_ensemble(
            SingleTask(executor="docker", image="x", cpu=1, ram="1", disk="1", **options).build_ensemble()
        )
    )


@given(TEXTS)
@example("${secret:NAME}")
def test_special_characters_in_a_compose_file_stay_literal(text: str) -> None:
    written = text.replace("$", "$$")
    one = {"image": "x", "command": [written], "environment": {"A": "$A"}, "labels": {text: written}}
    done = translate_compose(json.dumps({"services": {"a": one}}), environ={"A": text})
    found = params(resolve_text(done.text or "", Path(), {}))
    assert (found["cmd"], found["environment"], found["labels"]) == ([text], [f"A={text}"], {text: text})


@given(TEXTS)
def test_arguments_of_run_stay_literal(text: str) -> None:
    found = run(command=[text], environment=resolve_env_options([f"A={text}"], [], {}))
    assert (found["cmd"], found["environment"]) == ([text], [f"A={text}", "PYTHONUNBUFFERED=1"])


def test_run_does_not_expand_secrets_in_literal_values(tmp_path: Path) -> None:
    (tmp_path / "e").write_text("A='${secret:X}'\nB=${secret:X}\n")
    given = resolve_env_options(["C", "D=${secret:X}"], [str(tmp_path / "e")], {"C": "${secret:X}"})
    found = run(command=[], environment=given)
    assert found["environment"] == ["A=${secret:X}", "C=${secret:X}", "PYTHONUNBUFFERED=1"]
    assert found["secret_environment"] == ["B=${secret:X}", "D=${secret:X}"]


@given(TEXTS)
def test_form_text_stays_literal_and_is_read_back(text: str) -> None:
    form = load_templates(Path("/nowhere"))["container"]
    (field,) = (one.name for one in form.fields if one.kind == "variables")
    entries = f"A={text}\nB=${{secret:X}}"
    source = render_template(form, form.samples | {"name": "a", "type": "task", field: entries})
    assert params(source)["environment"] == [f"A={text}"]
    assert params(source)["secret_environment"] == ["B=${secret:X}"]
    assert (extract_template_values(form, source) or {})[field] == entries


def test_command_of_a_single_container_stays_literal() -> None:
    sizes = {"cpu": {"cores": 1}, "ram": {"size": 1}, "disk": {"size": 1}}
    execution = {"image": "x", "cmd": ["${A:-${B}} {{ name }}", "$${A}"]}
    made = build_container_ensemble(
        "a", executor="docker", kind="task", execution=execution, resources=sizes, ports=[]
    )
    assert params(json.dumps(made))["cmd"] == ["${A:-${B}} {{ name }}", "${A}"]


def test_translate_prints_utf_8_in_any_locale() -> None:
    done = subprocess.run(
        [ROOT / "dms", "translate", "-"],
        input="services: {a: {image: x, environment: {NAME: Zoë}}}".encode(),
        env=os.environ | {"LC_ALL": "C", "PYTHONUTF8": "0", "PYTHONCOERCECLOCALE": "0"},
        capture_output=True,
        check=True,
    )
    assert params(done.stdout.decode())["environment"] == ["NAME=Zoë"]


def test_a_placeholder_keeps_its_anchor() -> None:
    assert resolve_text("a: &a ${A}\nb: *a", Path(), {"A": "x"}) == 'a: &a "x"\nb: *a'


@pytest.mark.parametrize(
    ("compose", "name"),
    [
        ("services: {a: {image: x}}", ".env"),
        ("services: {a: {image: x, env_file: a.env}}", "a.env"),
        ("services: {a: {image: x, env_file: [{path: a.env, required: false}]}}", "a.env"),
        ("include: [other/compose.yaml]", "other/.env"),
        ("include: [other/large.yaml]", "other/large.yaml"),
    ],
)
def test_oversized_file_is_refused_with_its_name(tmp_path: Path, compose: str, name: str) -> None:
    (tmp_path / "other").mkdir()
    (tmp_path / "other" / "compose.yaml").write_text("services: {a: {image: x}}")
    (tmp_path / name).write_text(LARGE)
    done = translate_compose_files(["compose.yaml"], tmp_path, content=compose.encode())
    assert [(error.file, "larger than 1024 KiB" in error.message) for error in done.errors] == [(name, True)]


def test_dotenv_pipe_is_refused_and_dotenv_folder_is_ignored(tmp_path: Path) -> None:
    compose = b"services: {a: {image: x}}"
    (tmp_path / ".env").mkdir()
    assert translate_compose_files(["compose.yaml"], tmp_path, content=compose).text
    (tmp_path / ".env").rmdir()
    os.mkfifo(tmp_path / ".env")
    with pytest.raises(Refusal, match="named pipe"):
        translate_compose_files(["compose.yaml"], tmp_path, content=compose)


def test_run_reads_an_env_file_only_up_to_the_limit() -> None:
    with pytest.raises(ShorthandError, match="larger than 1024 KiB"):
        resolve_env_options([], ["/dev/zero"], {})


def test_run_reads_an_env_file_that_windows_has_saved(tmp_path: Path) -> None:
    (tmp_path / "e").write_text("A=1\r\n", encoding="utf-16")
    assert resolve_env_options([], [str(tmp_path / "e")], {}) == ["A=1"]


@pytest.mark.parametrize(
    ("content", "said"), [(LARGE.encode(), "larger than"), (b"\xff", "no UTF-8")], ids=["large", "binary"]
)
def test_placeholder_default_does_not_hide_an_unreadable_file(
    tmp_path: Path, content: bytes, said: str
) -> None:
    (tmp_path / "f").write_bytes(content)
    with pytest.raises(Refusal, match=said):
        resolve_text("a: ${file:f:-default}", tmp_path, {})


def test_folder_is_listed_completely_or_not_at_all(tmp_path: Path) -> None:
    for number in range(FILES_MAX - 50):
        (tmp_path / str(number)).mkdir()
        (tmp_path / str(number) / "file").touch()
    assert make_folder_lister(tmp_path)(".") == ()


@pytest.mark.parametrize(
    "member",
    [
        "security_opt: [{no-new-privileges: true}]",
        "cap_drop: [[ALL]]",
        "depends_on: [{db: {condition: service_healthy}}]",
        "labels: {a: {b: c}}",
        "extra_hosts: {db: {address: 10.0.0.1}}",
    ],
)
def test_compose_item_in_the_wrong_form_is_refused(member: str) -> None:
    (note,) = translate_compose(f"services: {{a: {{image: x, {member}}}}}").errors
    assert note.path.startswith(f"services.a.{member.partition(':')[0]}")


def test_number_with_very_many_digits_is_a_normal_error() -> None:
    digits = "0" * 8 + "1" * 5000
    done = translate_compose(
        json.dumps({"services": {"a": {"image": "x", "healthcheck": {"retries": digits}}}})
    )
    assert "is no number" in done.not_carried[0].message
    execution = {"type": "docker", "image": "x", "expose": [digits]}
    errors = parse_ensemble(
        json.dumps({"allocations": {"a": {"executor": "docker", "execution": execution}}})
    ).errors
    assert any(".expose" in error.path for error in errors)
