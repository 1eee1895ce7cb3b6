"""Each answer in the OpenAPI document names its members, and a shape changes nothing of what is sent."""

import json
from collections.abc import Iterator
from typing import Any, TypedDict

import pytest
from pydantic import ValidationError

from node.actors.rules.message import Message
from node.actors.rules.shapes import Shaped
from tests.support.require import ROOT

DOCUMENT = json.loads((ROOT / "docs" / "openapi.json").read_text(encoding="utf-8"))
# The keys of these depend on the code of the event or the reason.
STATEMENT_FIELDS = (
    "Event.fields",
    "Entry.fields",
    "NoticeDocument.fields",
    ".reason_fields",
    ".stop_reason_fields",
    ".ReasonFields",
)
# The members whose keys are free, by the reason.
FREE = {
    "each kind of event has its own": {"Event.data", "NodeEvent.data", "TimelineEntry.data"},
    "the message of any behavior": {
        "Audit.request",
        "BroadcastReply.payload",
        "DeliverResponse.Reply",
        "InvokeResponse.Payload",
    },
    "the columns of any row": {"ChangedRow.before", "ChangedRow.after"},
    "a JSON schema": {"CatalogueEntry.request", "CatalogueEntry.response"},
    "an ensemble or a part of one, which docs/ensemble.schema.json describes": {
        "AllocationManifest.healthcheck",
        "AskedNode.Location",
        "DeploymentDetail.ensemble",
        "VersionDetail.ensemble",
    },
}


def bare(schema: dict[str, Any], place: str, seen: set[str]) -> Iterator[str]:
    """Yield the places in a schema that may be any value, or an object with any members."""
    if name := schema.get("$ref", "").rpartition("/")[2]:
        if name not in seen:
            seen.add(name)
            yield from bare(DOCUMENT["components"]["schemas"][name], name, seen)
        return
    parts = [part for key in ("anyOf", "oneOf", "allOf") for part in schema.get(key, ())]
    parts += [part for key in ("items", "additionalProperties") if isinstance(part := schema.get(key), dict)]
    for part in parts:
        yield from bare(part, place, seen)
    for member, part in schema.get("properties", {}).items():
        yield from bare(part, f"{place}.{member}", seen)
    is_closed = schema.get("properties") or schema.get("additionalProperties") is False
    if not (parts or is_closed or "enum" in schema) and "object" in schema.get("type", "object"):
        yield place


def test_each_response_schema_declares_its_fields():
    seen: set[str] = set()
    found = {
        place
        for path, operations in DOCUMENT["paths"].items()
        for method, operation in operations.items()
        for answer in operation["responses"].values()
        for kind, content in answer.get("content", {}).items()
        if kind.endswith("json")
        for place in bare(content["schema"], f"{method} {path}", seen)
    }
    statement_fields = {place for place in found if place.endswith(STATEMENT_FIELDS)}
    assert found - statement_fields == set().union(*FREE.values()), (
        "give it a shape: see node/actors/rules/shapes.py"
    )


class Point(TypedDict):
    x: int


class Drawn(Message):
    points: list[Shaped[Point]]
    last: Shaped[Point] | None = None


def test_response_model_accepts_and_keeps_every_field():
    given = {"points": [{"x": "1", "later": None}, {}], "last": {"y": [1]}}
    assert Drawn.model_validate(given).wire() == given


def test_response_model_rejects_a_value_that_is_not_an_object():
    with pytest.raises(ValidationError):
        Drawn.model_validate({"points": ["x"]})
