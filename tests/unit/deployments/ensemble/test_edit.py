"""A member is set in the text of an ensemble, and everything else stays as somebody wrote it."""

from __future__ import annotations

import json

import pytest
import yaml
from hypothesis import given, settings
from hypothesis import strategies as st

from deployments.ensemble.text.edit import with_members

THREE = {"web": {"replicas": "3"}}


@pytest.mark.parametrize(
    ("before", "after"),
    [
        ("web:  # é\n    # ü\n    type: task\n", "web:  # é\n    # ü\n    replicas: 3\n    type: task\n"),
        ("web:\n    replicas: 2  # enough\n", "web:\n    replicas: 3  # enough\n"),
        ("web:\n    replicas:\n    type: task\n", "web:\n    replicas: 3\n    type: task\n"),
        ("web: {type: task, replicas: &n '2'}", "web: {type: task, replicas: &n 3}"),
        ("web: &w\n    <<: *base\n", "web: &w\n    replicas: 3\n    <<: *base\n"),
        ("web: *base\n", "web: {<<: *base, replicas: 3}\n"),
        ("db: {web: {type: task}}", "db: {web: {type: task}}"),
    ],
)
def test_only_the_member_changes(before: str, after: str) -> None:
    head = "x: &base {type: task}\nnodes: {web: {}}\nallocations:\n  "
    assert with_members(head + before, THREE) == head + after


@settings(derandomize=True, max_examples=60, deadline=None)
@given(
    members=st.dictionaries(
        st.sampled_from(["replicas", "spread", "type", "web"]),
        st.integers(0, 9) | st.text("a 😀é:#", min_size=1).map(lambda text: [text]),
        min_size=1,
    ).filter(lambda given: not any(isinstance(given.get(key), list) for key in ("replicas", "spread"))),
    form=st.sampled_from(["json", "block", "flow"]),
)
def test_every_form_of_a_document_gets_the_members(members: dict[str, object], form: str) -> None:
    def document(web: dict[str, object]) -> object:
        return {"V1": {"allocations": {"db": dict(members), "web": web}}}

    tree = json.loads(json.dumps(document(members)))
    text = yaml.safe_dump(tree, default_flow_style=form == "flow", allow_unicode=True)
    if form == "json":
        text = json.dumps(tree, ensure_ascii=False)
    edited = with_members(text, {"web": {"replicas": "3", "spread": "true"}})
    read = json.loads(edited) if form == "json" else yaml.safe_load(edited)
    assert read == document(members | {"replicas": 3, "spread": True})
