"""A compose file becomes an ensemble with secrets and addresses, and that of a catalogue reaches nothing else."""

import base64
import json
import os
import re
import subprocess
from contextlib import suppress
from pathlib import Path
from random import Random

import pytest
from hypothesis import given
from hypothesis import strategies as st

from capabilities.rules.refusal import Refusal
from deployments.addresses.rules import AddressClaim
from deployments.app_templates.compose.commands import wrap_in_shell
from deployments.app_templates.compose.form import build_compose_template
from deployments.app_templates.compose.header import parse_template_header
from deployments.app_templates.compose.renderer import assess_template, render_compose_template
from deployments.compose.project.interpolation import (
    InterpolationError,
    interpolate,
    iter_variable_uses,
)
from deployments.ensemble import limits, secrets
from deployments.ensemble.model import Ensemble
from deployments.ensemble.parse import parse_ensemble
from deployments.ensemble.text.editing import parse_literal_yaml
from deployments.ensemble.text.placeholders import protect_secret_references
from deployments.secrets.rules.generated import generate_secret_value, is_generated_secret
from tests.support.placeholders import resolve_text

PIECES = [
    "$",
    "${",
    "{",
    "}",
    "A",
    "B",
    ":-",
    ":?",
    "-",
    "secret:",
    "${secret:MINE}",
    "${env:HOME}",
    "'",
    " ",
    "\n",
]
EXPRESSIONS = st.lists(st.sampled_from([*PIECES, "$SERVICE_PASSWORD_A", "$SERVICE_URL_A"]), max_size=8).map(
    "".join
)
NAMES = [
    "volumes",
    "environment",
    "content",
    "source",
    "target",
    "healthcheck",
    "test",
    "command",
    "expose",
    "ports",
]
TREES = st.recursive(
    EXPRESSIONS | st.none() | st.integers() | st.booleans(),
    lambda inner: st.lists(inner, max_size=3) | st.dictionaries(st.sampled_from(NAMES), inner, max_size=4),
    max_leaves=8,
)


def compose(more: str = "", **services: dict[str, object]) -> str:
    return f"{more}\nservices: {json.dumps({name: {'image': 'app', **rest} for name, rest in services.items()})}\n"


def text_of(text: str, stem: str = "app", catalogue: str = "apps", **values: str) -> str:
    template = build_compose_template(stem, text, catalogue, coolify=bool(catalogue))
    return render_compose_template(
        template,
        template.defaults | values,
        lambda _, ports: {
            port: AddressClaim("name", f"http://{port.service}-{port.port}.test:1") for port in ports
        },
    ).text


def ensemble_of(text: str, **values: str) -> Ensemble:
    return parse_ensemble(text_of(text, **values)).require_ensemble()


def variables_of(ensemble: Ensemble, service: str = "web") -> dict[str, str]:
    values = {
        name: f"<{name.rpartition('.')[2]}>".encode() for name in secrets.list_ensemble_secrets(ensemble)
    }
    workload = secrets.inject_secrets(ensemble.allocations[service].workload, values)
    return dict(entry.split("=", 1) for entry in workload.environment)


def test_services_share_a_password_and_a_default_and_get_no_others() -> None:
    ensemble = ensemble_of(
        compose(
            web={
                "environment": ["URL=db://$SERVICE_PASSWORD_DB@db/$BASE", "KEY=${KEY:-$SERVICE_HEX_64_KEY}"]
            },
            db={"environment": ["SERVICE_PASSWORD_DB", "NAME=${BASE:-rows}", "UNSET"]},
        )
    )
    assert variables_of(ensemble).items() >= {("URL", "db://<PASSWORD_DB>@db/rows"), ("KEY", "<HEX_64_KEY>")}
    assert variables_of(ensemble, "db") == {"SERVICE_PASSWORD_DB": "<PASSWORD_DB>", "NAME": "rows"}


def test_generated_secrets_differ_per_name_template_and_catalogue() -> None:
    text = compose(web={"environment": ["SERVICE_PASSWORD_DB"]})
    variants = [{}, {"name": "second"}, {"stem": "other", "name": "app"}, {"catalogue": "other"}]
    assert (
        len(
            {
                name
                for variant in variants
                for name in secrets.list_ensemble_secrets(ensemble_of(text, **variant))
            }
        )
        == 4
    )


@pytest.mark.parametrize(
    ("head", "api", "url"),
    [
        ("# port: 1", {"environment": ["SERVICE_URL_API_3000"]}, "http://api-3000.test:1"),
        ("# port: 81, 82", {"environment": {"SERVICE_FQDN_API": None}}, "http://api-81.test:1"),
        ("", {"environment": ["SERVICE_URL_API_3000=/v1"]}, "http://api-3000.test:1/v1"),
        ("", {"healthcheck": {"test": "curl localhost:9000"}}, "http://api-9000.test:1"),
        ("", {}, "http://api-80.test:1"),
    ],
)
def test_an_address_leads_to_the_service_that_declares_it(
    head: str, api: dict[str, object], url: str
) -> None:
    ensemble = ensemble_of(
        compose(head, web={"environment": ["A=$SERVICE_URL_API", "B=$SERVICE_FQDN_API"]}, api=api)
    )
    assert variables_of(ensemble).items() >= {
        ("A", url),
        ("B", url.removeprefix("http://").replace(":1", "")),
    }
    [port] = ensemble.allocations["api"].workload.expose
    assert f"api-{port}." in url


@pytest.mark.parametrize("entrypoint", [{}, {"entrypoint": "minio"}])
def test_password_in_a_command_without_entrypoint_requires_a_program_name(entrypoint: dict[str, str]) -> None:
    text = compose(web={"command": "server /data --pw $SERVICE_PASSWORD_A", **entrypoint})
    template = build_compose_template("app", text, "apps")
    [note] = render_compose_template(template, template.defaults, lambda *_: {}).differences
    assert ("the first word of `command` must be a program" in note) == (not entrypoint)


def test_ports_of_a_catalogue_template_stay_closed_unless_opened() -> None:
    text = compose(web={"ports": ["20022:22"]})
    assert not ensemble_of(text).nodes["node1"].ports
    assert len(ensemble_of(text, ports="open").nodes["node1"].ports) == 1


def test_an_inline_file_stays_as_written_and_its_script_gets_its_variables() -> None:
    script = "echo $$ ${LEVEL} ${secret:MINE}\n"
    mount = {"type": "bind", "source": "/etc/start", "target": "/start", "content": script}
    folder = {"type": "bind", "source": "./conf.d", "target": "/conf.d", "is_directory": True}
    ensemble = ensemble_of(compose(web={"volumes": [mount, folder]}, db={"user": "${LEVEL:-3}"}))
    web = ensemble.allocations["web"]
    assert [(file.content, file.mode) for file in web.workload.files] == [(script, "0755")]
    assert ([volume.src for volume in web.volumes], variables_of(ensemble)) == (
        ["app_conf.d"],
        {"LEVEL": "3"},
    )


def test_a_generated_password_can_be_a_secret_of_compose() -> None:
    text = compose("secrets: {key: {environment: SERVICE_PASSWORD_KEY}}", web={"secrets": ["key"]})
    assert is_generated_secret(ensemble_of(text).allocations["web"].workload.files[0].secret)


@pytest.mark.parametrize(
    ("more", "web", "said"),
    [
        ("", {"environment": ["A=${secret:MINE}"]}, "the secret MINE"),
        ("", {"environment": ["A=${A:-${secret:MINE}}"]}, "the secret MINE"),
        ("", {"command": "echo ${secret:generated.shop.PASSWORD_DB}"}, "the secret generated.shop"),
        ("secrets: {MINE: {external: true}}", {"secrets": ["MINE"]}, "the secret MINE"),
        ("volumes: {data: {external: true}}", {}, "one of yours"),
        ("volumes: {data: {name: thesis}}", {}, "one of yours"),
        ("", {"build": "."}, "`build`"),
        ("x-dms: {schedule: daily}", {}, "`x-dms`"),
        ("include: [/etc/passwd]", {}, "cannot be read"),
        ("", {"command": "--password $SERVICE_PASSWORD_A"}, "as an argument"),
        ("", {"environment": ["SERVICE_URL_A=/", "SERVICE_URL_A_81=/api"]}, "by its path"),
        (
            "",
            {"volumes": [{"target": "/a", "content": "x" * 700_001}]},
            limits.PROJECT_TEXTS.exceeded_message,
        ),
        ("a: [", {}, "line "),
        ("configs: {c: {content: key=$SERVICE_PASSWORD_A}}", {"configs": ["c"]}, "a secret cannot be part"),
    ],
)
def test_unusable_template_reports_its_obstacle(more: str, web: dict[str, object], said: str) -> None:
    assert said in assess_template(build_compose_template("app", compose(more, web=web), "apps")).obstacle


def test_only_users_and_site_templates_can_reference_an_existing_secret() -> None:
    text = compose(web={"environment": ["A=$A", "SERVICE_PASSWORD_B"]})
    assert secrets.list_ensemble_secrets(ensemble_of(text, A="${secret:ONE}", SERVICE_PASSWORD_B="TWO")) == {
        "ONE",
        "TWO",
    }
    assert secrets.list_ensemble_secrets(
        ensemble_of(compose(web={"environment": ["A=${secret:ONE}"]}), catalogue="")
    ) == {"ONE"}


def test_template_cannot_read_the_environment_or_choose_its_project(monkeypatch, tmp_path: Path) -> None:
    monkeypatch.setenv("OF_THE_SITE", "hidden")
    (tmp_path / "env").write_text("B=hidden")
    web = {
        "environment": ["OF_THE_SITE", "A=$OF_THE_SITE"],
        "env_file": [{"path": str(tmp_path / "env"), "required": False}],
        "volumes": ["data:/d"],
    }
    text = text_of(compose("name: thesis", web=web))
    assert "hidden" not in text and "thesis" not in text


@pytest.mark.parametrize(
    "wrong", [{"name": "a_b"}, {"KEY": ""}, {"address_web_80": "x"}, {"SERVICE_USER_A": "a b"}]
)
def test_a_wrong_value_names_its_field(wrong: dict[str, str]) -> None:
    text = compose(web={"environment": ["A=${KEY:?}${LEVEL:?3}", "SERVICE_URL_WEB", "SERVICE_USER_A"]})
    with pytest.raises(Refusal) as refused:
        text_of(text, **({"KEY": "1"} | wrong))
    assert [refused.value.members["field"]] == list(wrong)


@given(first=EXPRESSIONS, second=EXPRESSIONS)
def test_no_expression_can_inject_a_secret_or_placeholder(first: str, second: str) -> None:
    try:
        text = text_of(compose(web={"environment": [f"B={first}"], "command": ["echo", f"${{A:-{second}}}"]}))
    except Refusal:
        return
    assert all(
        name.startswith("generated.app.")
        for name in secrets.list_ensemble_secrets(parse_ensemble(text).require_ensemble())
    )
    assert resolve_text(text, Path(), {}) == text


@given(members=st.dictionaries(st.sampled_from(NAMES), TREES, max_size=3), comment=st.text(max_size=20))
def test_any_file_is_assessed_without_crashing(members: dict[str, object], comment: str) -> None:
    assert assess_template(build_compose_template("app", compose(web=members), "apps")).obstacle.isprintable()
    assert parse_template_header(f"# slogan: {comment}\n# port: {comment}").slogan.isprintable()


@given(EXPRESSIONS)
def test_every_variable_that_compose_looks_up_is_found(text: str) -> None:
    missing: set[str] = set()
    with suppress(InterpolationError):
        interpolate(text, {}, missing)
        assert missing <= {use.name for use in iter_variable_uses(text)}


@given(
    st.lists(st.lists(st.sampled_from(["'", '"', "$A", "\\", " ", "*", "\n", "@"])).map("".join), max_size=3)
)
def test_shell_wrapper_passes_the_same_arguments(words: list[str]) -> None:
    value, variables = "a '$b\" *", dict[str, str]()
    written = [word.replace("@", protect_secret_references("${secret:A}")) for word in words]
    command = wrap_in_shell(["printf", "%s|", "first", *written], variables)
    output = subprocess.check_output(
        command, env=os.environ | dict.fromkeys(variables.values(), value), text=True
    )
    assert output.split("|")[1:-1] == [word.replace("@", value) for word in words]


def test_generated_value_has_the_format_that_its_name_implies() -> None:
    forms = {"PASSWORD": r"\w{32}", "BASE64_128": r"\w{128}", "HEX_64": "[0-9a-f]{64}", "USER": "[a-z]{16}"}
    for kind, form in forms.items():
        assert re.fullmatch(form, generate_secret_value(f"generated.app.{kind}_A", Random(1)))
    assert len(base64.b64decode(generate_secret_value("generated.app.REALBASE64_64_A", Random(1)))) == 64


@pytest.mark.parametrize(
    ("web", "values", "expected"),
    [
        ({}, {}, ["512MiB", "512MiB"]),
        ({}, {"ram": ""}, ["512MiB", "512MiB"]),
        ({}, {"ram": "0.0625", "cores": "0.05", "disk": "0"}, ["64MiB", "64MiB"]),
        ({"scale": 3}, {"ram": "8"}, ["2048MiB", "2048MiB"]),
        ({"mem_limit": "${MEMORY:-100m}"}, {}, ["100MiB", "512MiB"]),
    ],
)
def test_services_without_resource_amounts_share_the_template_size(web, values, expected) -> None:
    allocations = parse_literal_yaml(text_of(compose(web=web, db={}), **values))["allocations"]
    assert [allocations[name]["resources"]["ram"]["size"] for name in ("web", "db")] == expected
    assert allocations["db"]["resources"]["ram"]["limit"] == "offer"
