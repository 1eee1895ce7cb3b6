"""The JSON Schema of an ensemble file, and the list of its keys for the help beside the editor.

The schema describes the current form as people write it. `parse` decides what is accepted: it also knows older forms,
and rules between members that a schema cannot express.
"""

from collections.abc import Mapping
from copy import deepcopy
from dataclasses import dataclass
from functools import cache
from typing import Any

from deployments.ensemble.model import Ensemble, SupervisorSpec
from deployments.ensemble.schema_fragments import Schema
from node.profile.rules.comparator import WEIGHTS

# The text that the editor appends to the ensemble for a key of the root.
SNIPPETS: Mapping[str, str] = {
    "spread": "spread: true",
    "weights": "\n".join(["weights:", *(f"  {name}: {weight:g}" for name, weight in WEIGHTS.items())]),
    "edges": "edges:\n  - edges: [node1, node2]\n    rtt: 50",
    "exclude_peers": "exclude_peers:\n  - PEER-ID",
    "max_runtime": "max_runtime: 2h",
    "schedule": 'schedule: "0 3 * * *"',
    "time_zone": "time_zone: Europe/Berlin",
    "escalation_strategy": "escalation_strategy: teardown",
    "metadata": "metadata:\n  name: NAME",
}


def ensemble_schema() -> Schema:
    """Return the JSON Schema (draft 2020-12) of an ensemble file."""
    schema = {
        "$schema": "https://json-schema.org/draft/2020-12/schema",
        "title": "Ensemble",
        **Ensemble.build_schema("what shall run, where, and under which constraints"),
        "$defs": {"supervisor": SupervisorSpec.build_schema("a supervision tree")},
    }
    # The caller gets a copy, because the readers know their members by the same tables.
    return deepcopy(schema)


@dataclass(frozen=True, slots=True)
class KeywordHelp:
    """A key with its description, its possible values, its default and the text that the editor inserts."""

    name: str
    about: str
    values: str = ""
    default: str = ""
    snippet: str = ""


@dataclass(frozen=True, slots=True)
class KeywordGroup:
    """The keys that may stand at one place in an ensemble."""

    name: str
    keys: tuple[KeywordHelp, ...]


@cache
def list_keyword_groups() -> tuple[KeywordGroup, ...]:
    """Return the keys, grouped by the places where they may stand."""
    root = ensemble_schema()["properties"]
    places = (
        ("At the root", root),
        ("In weights: how much each part of a bid's cost counts", root["weights"]["properties"]),
        ("In an allocation", root["allocations"]["additionalProperties"]["properties"]),
        ("In a node", root["nodes"]["additionalProperties"]["properties"]),
        ("In an edge", root["edges"]["items"]["properties"]),
    )
    return tuple(
        KeywordGroup(
            title,
            tuple(
                _build_keyword_help(name, spec, SNIPPETS if properties is root else {})
                for name, spec in properties.items()
            ),
        )
        for title, properties in places
    )


def _build_keyword_help(name: str, spec: Mapping[str, Any], snippets: Mapping[str, str]) -> KeywordHelp:
    low, high = spec.get("minimum"), spec.get("maximum")
    values = ", ".join(map(str, spec.get("enum", ())))
    if not values and high is not None:
        values = f"{low or 0:g} to {high:g}"
    default = spec.get("default")
    if isinstance(default, bool | float):
        default = str(default).lower() if isinstance(default, bool) else f"{default:g}"
    return KeywordHelp(
        name,
        str(spec.get("description", "")),
        values,
        "" if default is None else str(default),
        snippets.get(name, ""),
    )
