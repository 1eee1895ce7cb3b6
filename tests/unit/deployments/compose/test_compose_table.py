"""docs/reference/compose-fields.md says what becomes of every field of a compose file, and the code does it."""

import json
import re

import pytest
import yaml

from deployments.compose import compose_fields
from deployments.compose.translation import translate_compose
from tests.support.deployments.compose_translation import SERVICE
from tests.support.require import ROOT

PAGE = (ROOT / "docs/reference/compose-fields.md").read_text(encoding="utf-8")
ROW = re.compile(r"^\| ((?:`\w+`(?:, )?)+) \| (same|differs|needs allowance|ignored) \|(.*)\|$", re.MULTILINE)


def table(heading: str) -> dict[str, str]:
    """Return what the page says of each member below a heading."""
    section = PAGE.partition(f"\n## {heading}\n")[2].partition("\n## ")[0]
    found: dict[str, str] = {}
    for names, said, _ in ROW.findall(section):
        for name in re.findall(r"`(\w+)`", names):
            assert name not in found, f"{name} has two rows"
            found[name] = said
    return found


def test_manual_has_a_row_for_every_compose_field() -> None:
    assert table("Service fields").keys() == compose_fields.SERVICE == SERVICE.keys()
    assert table("Top-level fields").keys() == compose_fields.ROOT


@pytest.mark.parametrize(("name", "said"), table("Service fields").items())
def test_manual_matches_how_each_compose_field_is_translated(name: str, said: str) -> None:
    document = {
        "services": {
            "web": {"image": "a"} | {name: SERVICE[name]},
            "db": {"image": "b", "volumes": ["data:/x"]},
        },
        "volumes": {"data": {}},
        "networks": {"one": {}, "two": {}},
        "configs": {"file": {"content": "x"}},
        "secrets": {"file": {"file": "file.env"}},
    }
    done = translate_compose(
        json.dumps(document), environ={}, files={"file.env": "A=1"}.get, profiles=frozenset({"p"})
    )
    assert done.ensemble is not None, done.errors
    listed = [one.message for one in done.not_carried if one.path.startswith(f"services.web.{name}")]
    if said == "same":
        assert not listed
    elif said == "needs allowance":
        assert "the machine's owner must allow it" in listed[0]
    elif said == "ignored":
        assert listed
        assert name not in done.ensemble.allocations["web"].workload.document()


# The judge needs no GPU, names each project itself, and compares one container of a service. On old engines, Compose
# sets no hardware address.
HELD_BY = {
    "file name": "unit/deployments/compose/test_compose_project.py::test_project_name_follows_compose_rules",
    "mac_address": "unit/workers/docker/test_docker_options.py::test_harmless_options_need_no_allowance",
    "gpus": "unit/deployments/compose/test_compose_members.py::test_gpu_count_is_translated",
    "scale": "unit/deployments/compose/test_compose_members.py::test_scale_sets_the_number_of_replicas",
}


def test_every_field_documented_as_identical_is_compared_with_compose_or_tested() -> None:
    seen: set[str] = set()
    for file in (ROOT / "tests" / "e2e" / "judge" / "cases").glob("*/*.yaml"):
        # This loader takes `!reset` as it takes any tag, and leaves `<<` as a key.
        for document in yaml.load_all(file.read_text(), yaml.BaseLoader):
            seen |= {f"file {key}" for key in document}
            seen |= {key for service in document.get("services", {}).values() for key in service}
    same = {name for name, said in table("Service fields").items() if said == "same"}
    same |= {f"file {name}" for name, said in table("Top-level fields").items() if said == "same"}
    assert sorted(same - seen - HELD_BY.keys()) == [], "add them to a case of the judge"
    for test in HELD_BY.values():
        file, _, name = test.partition("::")
        assert f"def {name}(" in (ROOT / "tests" / file).read_text()


@pytest.mark.parametrize(
    ("text", "path", "hint"),
    [
        ("services: {web: {image: a, enviroment: {A: 1}}}", "services.web.enviroment", "environment"),
        ("services: {web: {image: a, healthcheck: {test: x, intervall: 3s}}}", "intervall", "interval"),
        ("service: {web: {image: a}}", "service", "services"),
        ("web: {image: a}", "services", "write `services:` in the first line"),
    ],
)
def test_misspelt_field_gets_a_suggestion(text: str, path: str, hint: str) -> None:
    errors = translate_compose(text).errors
    assert any(error.path.endswith(path) and hint in error.hint for error in errors), errors
