"""The form of the page "Change" writes into a text, and the review compares and merges texts."""

import json
import random
import shlex
from dataclasses import replace

import pytest

from deployments.compose.translation import translate_compose
from deployments.ensemble.document import serialize_ensemble
from deployments.ensemble.parse import parse_ensemble
from deployments.ensemble.text.editing import parse_literal_yaml
from deployments.pages.rules import (
    parse_variable_lines,
    read_service_settings,
    write_service_settings,
)
from deployments.updates.rules.text_diff import GONE, NEW, SAME, compute_text_difference, merge_three_way
from tests.support.require import ROOT

pytestmark = pytest.mark.ci

TEXT = """\
version: V1
resources:
  small: {cpu: {cores: 0.5}, ram: {size: 256MiB}, disk: {size: 1GiB}}
allocations:
  web:  # the shop
    type: service
    executor: docker
    resources: small
    execution:
      type: docker
      image: shop:1  # pinned
      environment:
      - MODE=live
      - KEY=${secret:KEY}
      # more to come
  db:
    type: service
    executor: docker
    resources: small
    execution: {type: docker, image: "db:1"}
nodes:
  here: {allocations: [web, db]}
"""


def changed_lines(before: str, after: str) -> list[str]:
    return [row.text.strip() for row in compute_text_difference(before, after).rows if row.kind == NEW]


def test_only_the_lines_of_changed_values_change() -> None:
    variables = ["MODE=live", "KEY=${secret:KEY}", "NEW=a: #b"]
    edited = write_service_settings(TEXT, {"web": {"image": "shop:2", "copies": 3, "variables": variables}})
    assert changed_lines(TEXT, edited) == ["replicas: 3", 'image: "shop:2"  # pinned', '- "NEW=a: #b"']
    assert "# more to come" in edited


def test_multiline_command_is_editable_only_in_the_source_text() -> None:
    edited = write_service_settings(
        TEXT, {"web": {"command": ["sh", "-c", "a\nb"]}, "db": {"command": ["sleep", 5]}}
    )
    web, db = read_service_settings(edited)
    assert "command" in web.fixed
    assert ("command" in db.fixed, db.values["command"]) == (False, "sleep 5")


def test_editing_a_shared_size_gives_the_service_its_own_size() -> None:
    edited = write_service_settings(TEXT, {"web": {"ram": "1 GiB"}})
    sizes = {
        name: one.resources.ram_bytes
        for name, one in parse_ensemble(edited).require_ensemble().allocations.items()
    }
    assert sizes == {"web": 1 << 30, "db": 256 << 20}
    assert "# the shop" in edited


def test_edited_value_does_not_leak_to_another_service_through_a_yaml_alias() -> None:
    text = TEXT.replace("    execution:\n", "    execution: &same\n").replace(
        '{type: docker, image: "db:1"}', "*same"
    )
    found = (
        parse_ensemble(write_service_settings(text, {"web": {"image": "shop:2"}}))
        .require_ensemble()
        .allocations
    )
    assert [one.workload.document()["image"] for one in found.values()] == ["shop:2", "shop:1"]


def texts() -> list[str]:
    compose = translate_compose(
        (ROOT / "examples" / "compose" / "shop.yaml").read_text(), project="shop"
    ).text
    examples = [path.read_text() for path in sorted((ROOT / "examples").glob("*.yaml"))]
    stored = serialize_ensemble(parse_ensemble(TEXT).require_ensemble())
    return [
        TEXT,
        json.dumps(parse_literal_yaml(TEXT)),
        json.dumps(stored, indent=2),
        compose or "",
        *examples,
    ]


@pytest.mark.parametrize("seed", range(3))
def test_form_edits_round_trip_and_change_nothing_else(seed: int) -> None:
    chance = random.Random(seed)
    pieces = ["a", " ", '"', "'", "#", ": ", "\n", "\\", "é", "\u2028", "- ", "&x", "{", "$$"]
    for text in texts():
        for one in read_service_settings(text)[:2]:
            entries = [f"V{n}={''.join(chance.choices(pieces, k=4))}" for n in range(chance.randrange(3))]
            words = ["run", "".join(chance.choices(pieces, k=4))]
            values = {
                "image": "other:2",
                "command": words,
                "variables": entries,
                "cores": 0.75,
                "disk": "3 GiB",
            }
            edited = write_service_settings(
                text, {one.service: {k: v for k, v in values.items() if k not in one.fixed}}
            )
            again = next(found for found in read_service_settings(edited) if found.service == one.service)
            assert (again.values["cores"], again.values["ram"]) == ("0.75", one.values["ram"])
            assert "variables" in one.fixed or parse_variable_lines(again.values["variables"]) == entries
            assert "command" in one.fixed or shlex.split(again.values["command"]) == words
            before, after = parse_ensemble(text).require_ensemble(), parse_ensemble(edited).require_ensemble()
            others = [name for name, spec in before.allocations.items() if spec.service != one.service]
            assert [after.allocations[name] for name in others] == [
                before.allocations[name] for name in others
            ]
            assert replace(after, allocations={}) == replace(before, allocations={})


@pytest.mark.parametrize("seed", range(20))
def test_each_diff_row_has_the_correct_line_numbers(seed: int) -> None:
    chance = random.Random(seed)
    old = [f"line {n}" for n in range(40)]
    new = [line for one in old for line in chance.choices([[one], [], [one, "more"]], [20, 1, 1])[0]]
    found = compute_text_difference("\n".join(old), "\n".join(new))
    assert all(
        old[row.before - 1] == row.text for row in found.rows if row.kind in (SAME, GONE) and row.before
    )
    assert all(new[row.after - 1] == row.text for row in found.rows if row.kind in (SAME, NEW) and row.after)
    assert len(old) + found.added - found.removed == len(new)


def test_three_way_merge_combines_different_lines_and_rejects_conflicts() -> None:
    assert merge_three_way("a\nb\nc\n", "A\nb\nc\n", "a\nb\nC\nd\n") == "A\nb\nC\nd\n"
    assert merge_three_way("a\nb\n", "A\nb\n", "A\nb\n") == "A\nb\n"
    assert merge_three_way("a\nb\n", "A\nb\n", "Z\nb\n") is None
    assert merge_three_way("a\n", "a\nmine\n", "a\ntheirs\n") is None
