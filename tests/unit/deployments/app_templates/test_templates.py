"""Templates: the ensemble and the form say the same, whatever people write into a field."""

import json
import shlex
from pathlib import Path

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from capabilities.rules.refusal import Refusal
from deployments.app_templates.library import BUILT_IN_FOLDER, load_templates, read_template
from deployments.app_templates.rules import extract_template_values, parse_template, render_template
from deployments.ensemble.parse import parse_ensemble
from deployments.pages.form.rules import derive_name_and_type

ALL = load_templates(Path("/nowhere"))
TEXT = st.text(st.characters(exclude_categories=["Cs"]), max_size=40).map(str.strip)


def complete(one):
    """Return the least with which the form of a template can be sent."""
    return derive_name_and_type(one.samples) if one.name == "container" else one.samples


@pytest.mark.parametrize("name", ALL)
def test_a_template_is_valid_with_its_defaults_and_is_read_back(name: str) -> None:
    one = ALL[name]
    text = render_template(one, complete(one))
    parsed = parse_ensemble(text)
    assert (parsed.all_errors, parsed.all_warnings) == ((), ())
    assert extract_template_values(one, text) == complete(one)


def test_every_file_in_the_built_in_folder_loads_as_a_template() -> None:
    assert {path.name.partition(".")[0] for path in BUILT_IN_FOLDER.iterdir()} == set(ALL)


@example(image="a\u2028b\x85c", words=["\ufeff", "\x7f"], variables=[("A", "\u2029")], port=1)
@given(
    image=TEXT.filter(bool),
    words=st.lists(TEXT, max_size=4),
    variables=st.lists(st.tuples(st.from_regex(r"\A[A-Z]{1,5}\Z"), TEXT), max_size=3),
    port=st.integers(1, 65_535),
)
def test_no_field_text_changes_the_structure_of_the_ensemble(image, words, variables, port) -> None:
    one = ALL["container"]
    lines = [f"{name}={' '.join(value.split())}".strip() for name, value in variables]
    values = complete(one) | {
        "image": image,
        "command": shlex.join(words),
        "variables": "\n".join(lines),
        "port": str(port),
        "gpus": "0",
    }
    text = render_template(one, values)
    assert extract_template_values(one, text) == values
    ensemble = parse_ensemble(text).ensemble
    if ensemble is not None:
        params = ensemble.allocations["main"].workload.document()
        assert (params["image"], params.get("cmd", [])) == (image, words)
        assert (params.get("environment", []), params["expose"]) == (lines, [port])


@pytest.mark.parametrize("name", ALL)
def test_an_uploaded_folder_stays_when_the_form_changes(name: str) -> None:
    one = ALL[name]
    values = complete(one) | {"folder": "a" * 64}
    text = render_template(one, values)
    ensemble = parse_ensemble(text).ensemble
    assert ensemble is not None
    params = next(iter(ensemble.allocations.values())).workload.document()
    assert params["files"] == [{"path": "/work", "bundle": "a" * 64, "read_only": False}]
    assert params["working_directory"] == "/work"
    assert (
        extract_template_values(one, text)
        == values
        == extract_template_values(one, text.replace("\n", "\r\n"))
    )


@given(
    names=st.lists(st.from_regex(r"\A[a-z]{1,6}\Z"), max_size=3, unique=True),
    results=st.lists(TEXT.filter(bool), max_size=3),
    folder=TEXT.filter(lambda text: ":" not in text),
)
def test_volumes_and_results_are_read_back(names, results, folder) -> None:
    one = ALL["container"]
    mounts = [f"{name}:/{name}{folder}" for name in names]
    values = complete(one) | {"volumes": shlex.join(mounts), "results": shlex.join(results)}
    assert extract_template_values(one, render_template(one, values)) == values


def test_text_that_the_form_cannot_represent_yields_no_values() -> None:
    one = ALL["container"]
    text = render_template(one, complete(one))
    for other in (
        "",
        text + "further: 1\n",
        text.replace("type: docker", "type: process"),
        text.replace("cores: 1", "cores: a"),
    ):
        assert extract_template_values(one, other) is None


@pytest.mark.parametrize(
    ("field", "value", "said"),
    [
        ("cores", "many", "Cores: 'many' does not fit"),
        ("cores", "-1", "Cores"),
        ("port", "70000", "Port to open"),
        ("port", "1.5", "Port to open"),
        ("command", "echo 'a", "Command"),
        ("variables", "HOME", "Variables"),
        ("volumes", "data", "Volumes"),
        ("volumes", "/etc:/data", "Volumes"),
        ("results", "'out", "Results"),
        ("type", "both", "Service or task"),
        ("image", "", "Image: a value is required"),
        ("command", "prepare && train", "needs a shell"),
    ],
)
def test_a_wrong_value_names_its_field(field: str, value: str, said: str) -> None:
    one = ALL["container"]
    with pytest.raises(Refusal, match=said) as refused:
        render_template(one, complete(one) | {field: value})
    assert refused.value.members == {"field": field}


def test_site_template_overrides_a_built_in_one_and_an_invalid_one_is_skipped(tmp_path: Path) -> None:
    folder = tmp_path / "lab"
    folder.mkdir()
    (folder / "container.yaml").write_text("a: {{ a }}\n")
    (folder / "container.form.json").write_text(
        json.dumps({"fields": {"a": {"default": 3, "type": "number"}}})
    )
    (folder / "wrong.yaml").write_text("a: {{ b }}\n")
    (folder / "wrong.form.json").write_text(json.dumps({"fields": {"a": {}}}))
    found = load_templates(tmp_path)
    assert render_template(found["container"], found["container"].defaults) == "a: 3\n"
    assert "wrong" not in found
    with pytest.raises(Refusal, match="no field for b"):
        read_template(folder / "wrong.form.json")
    for form in ({}, {"fields": []}, {"fields": {"a": {"type": "x"}}}):
        with pytest.raises(Refusal):
            parse_template("x", "", form)


def test_marks_without_spaces_and_field_types_of_the_original_dms_work() -> None:
    fields = {
        "public_port": {"label": "Port", "type": "number", "default": 17000, "min": 1024, "max": 65535},
        "size": {
            "label": "RAM (GiB)",
            "type": "number",
            "default": 0.5,
            "step": 0.5,
            "category": "resources",
        },
        "peer_id": {"label": "Peer"},
    }
    text = "ports: [{public: {{public_port}}}]\nram: {{ size }} # in GiB\npeer: {{peer_id}}"
    one = parse_template("flow", text, {"name": "Flow", "fields": fields})
    filled = render_template(one, complete(one))
    assert filled == "ports: [{public: 17000}]\nram: 0.5 # in GiB\n"
    assert extract_template_values(one, filled) == complete(one)
