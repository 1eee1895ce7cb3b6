"""Refusals show no regular expression, no Python value, and no DID whose name is known."""

import re

import pytest

from capabilities.people.refusal_names import replace_dids_with_names
from capabilities.rules.refusal import Refusal
from node.actors import invocation
from node.actors.registry import REGISTRY
from node.actors.rules.parsing import parse_request
from node.actors.rules.validation_errors import PATTERN_DESCRIPTIONS
from node.machines.rules.quantities import parse_bytes

WRONG_VALUES = (None, True, -1.5, "no good!\n", [], [None], [{"a": True}], {"a": None})
PYTHON = re.compile(
    r"\b(None|True|False|tuple|dictionary|instance of|Value error|after validation)\b|\w\[|\[['{]|\{'|\^|\.(str|int)\b"
)


def find_patterns(schema):
    if isinstance(schema, dict):
        if isinstance(schema.get("pattern"), str):
            yield schema["pattern"]
        yield from schema.get("patternProperties", ())
        schema = list(schema.values())
    if isinstance(schema, list):
        for part in schema:
            yield from find_patterns(part)


@pytest.fixture
def request_types():
    types = {behavior.request for behavior in REGISTRY.entries.values()}
    assert len(types) > 100
    return types


def test_every_pattern_of_a_request_has_a_description(request_types):
    patterns = {pattern for kind in request_types for pattern in find_patterns(kind.model_json_schema())}
    assert not patterns - PATTERN_DESCRIPTIONS.keys()


def test_validation_errors_contain_no_python_terms(request_types):
    texts = set()
    for kind in request_types:
        for value in WRONG_VALUES:
            try:
                parse_request(kind, dict.fromkeys(kind.model_fields, value), "/test")
            except Refusal as refusal:
                texts.update(text for reason in refusal.reasons for text in reason.document().values())
    assert "Name: must be up to 128 letters, digits, dots, - and _, beginning with a letter or digit" in texts
    assert not sorted(filter(PYTHON.search, texts))


def test_invalid_size_error_uses_json_terms():
    with pytest.raises(ValueError, match="not an object"):
        parse_bytes({"size": None})


def test_a_refusal_of_a_behavior_has_names_instead_of_dids(people, monkeypatch):
    bob = people.identity("bob")

    def refuse(*arguments):
        raise Refusal(
            "peer_blocked", f"this site has blocked {bob.did}", hint=f"./dms machines peers unblock {bob.did}"
        )

    monkeypatch.setattr(invocation, "dispatch_invocation", refuse)
    with pytest.raises(Refusal) as caught:
        invocation.invoke(
            identity=people.identity("alice"), path="/dms/node/peers/list", payload={}, source="web"
        )
    assert caught.value.detail == "this site has blocked bob"
    assert caught.value.hint.endswith(bob.did)


def test_did_is_kept_where_a_name_cannot_replace_it(people):
    bob, namesake = people.identity("bob"), people.identity("charlie")
    namesake.name = "bob"
    namesake.save()
    for text in (
        f"{bob.did}/data",
        f"run ./dms people cap grant {bob.did}",
        f"{bob.did} is not {namesake.did}",
    ):
        assert replace_dids_with_names(text) == text
