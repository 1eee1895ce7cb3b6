"""The JSON Schema accepts what the parser accepts without a warning, and the manual lists the same members."""

import re
from pathlib import Path

import jsonschema  # type: ignore[import-untyped]
import pytest

from deployments.ensemble import model
from deployments.ensemble.fields import resources
from deployments.ensemble.parse import ROOT as ROOT_SHAPE
from deployments.ensemble.parse import parse_ensemble
from deployments.ensemble.problems import ProblemReport
from deployments.ensemble.schema import ensemble_schema, list_keyword_groups
from deployments.ensemble.text.loader import load_yaml_tree
from deployments.ensemble.text.placeholders import PLACEHOLDER, UNPACKED
from deployments.ensemble.text.tree import tree_to_json
from deployments.ensemble.workload.execution_reader import SHAPES
from deployments.placement.matching.cost import WEIGHTS

pytestmark = pytest.mark.ci

HOME = Path(__file__).resolve().parents[4]
EXAMPLES = sorted((HOME / "examples").glob("*.yaml"))
PAGE = (HOME / "docs/reference/ensemble-fields.md").read_text()
SCHEMA = ensemble_schema()


def test_ensemble_schema_is_a_valid_json_schema():
    jsonschema.Draft202012Validator.check_schema(SCHEMA)


def table_of_the_page(heading: str) -> list[list[str]]:
    """Return the cells of the rows of the table under a heading of docs/reference/ensemble-fields.md."""
    section = re.split(rf"^#+ {heading}$", PAGE, flags=re.MULTILINE)[1].split("\n#")[0]
    lines = [line for line in section.splitlines() if line.startswith("| ")]
    return [[cell.strip() for cell in line.strip("|").split("|")] for line in lines[1:]]


def names_in(cell: str) -> list[str]:
    """Return the words in backticks."""
    return re.findall(r"`([^`]+)`", cell)


@pytest.mark.parametrize(
    ("heading", "schema"),
    [
        ("Root", model.Ensemble.build_schema()),
        ("allocations", model.AllocationSpec.build_schema()),
        ("allocations.update", model.UpdateSpec.build_schema()),
        ("allocations.healthcheck", model.HealthcheckSpec.build_schema()),
        ("allocations.volume", model.VolumeSpec.build_schema()),
        ("nodes", model.NodeSpec.build_schema()),
    ],
)
def test_manual_lists_each_field_with_its_values_and_default(heading, schema):
    rows = {name: row for row in table_of_the_page(heading) for name in names_in(row[0])}
    assert rows.keys() - ROOT_SHAPE.quiet.keys() == schema["properties"].keys()
    for name, member in schema["properties"].items():
        about = " ".join(rows[name]).replace('"', "")
        assert set(member.get("enum", ())) <= set(names_in(about)), name
        assert name not in schema.get("required", ()) or "required" in about, name
        assert not member.get("default") or str(member["default"]).lower() in rows[name][-1].lower(), name


def test_manual_lists_each_resource_field():
    parts = {
        "cpu": resources.CPU,
        "ram": resources.RAM,
        "disk": resources.DISK,
        "gpus": resources.GpuSpec.get_declared_fields(),
    }
    for part, members in parts.items():
        assert {row[0].strip("`") for row in table_of_the_page(f"allocations.resources.{part}")} == set(
            members
        )


def test_manual_lists_the_fields_of_each_executor():
    rows = {
        name: set(names_in(row[1]))
        for row in table_of_the_page("Fields by executor")
        for name in names_in(row[0])
    }
    known = {executor: shape.known - {"type"} for executor, shape in SHAPES.items()}
    assert rows == known


@pytest.mark.parametrize("path", EXAMPLES, ids=lambda path: path.stem)
def test_schema_accepts_the_examples(path):
    text = PLACEHOLDER.sub(UNPACKED, path.read_text())
    assert parse_ensemble(text).errors == ()
    root = load_yaml_tree(text, ProblemReport())
    assert root is not None
    jsonschema.validate(tree_to_json(root), SCHEMA)


def test_editor_help_covers_every_key_and_inserts_valid_snippets():
    groups = {
        group.name.split(":")[0]: {key.name: key for key in group.keys} for group in list_keyword_groups()
    }
    root = groups["At the root"]
    assert set(root) == set(SCHEMA["properties"])
    assert all(key.about for keys in groups.values() for key in keys.values())
    assert (root["spread"].about, root["spread"].default) == ("no two nodes on the same machine", "false")
    weights = groups["In weights"]
    assert set(weights) == set(WEIGHTS)
    assert (weights["price"].values, weights["price"].default) == ("0 to 1000", "4")
    one = (
        "{type: task, executor: 'null', resources: {cpu: {cores: 1}, ram: {size: 1}, disk: {size: 1}}, "
        "execution: {type: 'null'}}"
    )
    both = "{node1: {allocations: [a]}, node2: {allocations: [b]}}"
    base = f"allocations:\n  a: {one}\n  b: {one}\nnodes: {both}\n"
    for key in root.values():
        if key.snippet:
            assert parse_ensemble(f"{base}{key.snippet}\n").errors == (), key.name
