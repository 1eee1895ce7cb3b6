"""Hostile and broken texts: bounded work, one clear message, never an exception."""

import json
import string
import tracemalloc

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from capabilities.config.numbers import Numbers
from deployments.ensemble.parse import parse_ensemble, parse_ensemble_document
from deployments.ensemble.problems import ProblemReport
from deployments.ensemble.text.loader import load_yaml_tree
from deployments.ensemble.text.source import read_source_file
from deployments.ensemble.text.tree import Mapping, Tree, tree_to_json
from tests.support.examples import count_examples

pytestmark = pytest.mark.ci

GOOD = """
allocations:
  a:
    type: task
    executor: docker
    resources: {cpu: {cores: 1}, ram: {size: 1}, disk: {size: 1}}
    execution: {type: docker, image: alpine}
nodes:
  n: {allocations: [a]}
"""


def only_error(text: str | bytes, **numbers: int) -> str:
    parsed = parse_ensemble(text, numbers=Numbers(**numbers))
    assert parsed.ensemble is None
    assert len(parsed.errors) == 1, parsed.errors
    assert parsed.errors[0].hint
    return parsed.errors[0].message


def tree(text: str) -> Tree:
    report = ProblemReport()
    found = load_yaml_tree(text, report)
    assert report.errors == []
    assert found is not None
    return found


def test_alias_bomb_is_refused_before_it_is_expanded():
    lines = ["a0: &a0 [x, x, x, x, x, x, x, x, x, x]"]
    lines += [f"a{n}: &a{n} [{', '.join([f'*a{n - 1}'] * 10)}]" for n in range(1, 20)]
    tracemalloc.start()
    message = only_error("\n".join(lines))
    peak = tracemalloc.get_traced_memory()[1]
    tracemalloc.stop()
    assert "aliases are expanded" in message
    assert peak < 20_000_000


def test_aliases_of_one_long_text_are_bounded_too():
    text = f"long: &l {'x' * 500_000}\nlist: [{', '.join(['*l'] * 1000)}]"
    assert "aliases are expanded" in only_error(text)


def test_alias_bomb_through_merge_keys_is_refused():
    wide = ", ".join(f"k{n}: 1" for n in range(1000))
    maps = "\n".join(f"m{n}: {{<<: *w}}" for n in range(1000))
    assert "aliases are expanded" in only_error(f"w: &w {{{wide}}}\n{maps}")


def test_templates_cannot_multiply_beyond_the_budget():
    wide = ", ".join(f"k{n}: 1" for n in range(2000))
    allocations = "\n".join(f"  a{n}: {{resources: {{name: w}}}}" for n in range(1000))
    parsed = parse_ensemble(f"resources:\n  w: {{{wide}}}\nallocations:\n{allocations}\n")
    assert ["templates expand" in error.message for error in parsed.errors] == [True]


def test_number_of_aliases_is_bounded():
    text = f"a: &a 1\nb: [{', '.join(['*a'] * 51)}]"
    assert "more than 50 aliases" in only_error(text, ensemble_max_aliases=50)


def test_recursive_and_unknown_aliases_are_refused():
    assert "contains itself" in only_error("a: &a [*a]")
    assert "no anchor" in only_error("a: *b")


@pytest.mark.parametrize("text", ["[" * 100_000, "{a: " * 50_000, "- " * 5_000, "a:\n" * 3])
def test_deep_nesting_is_refused(text):
    parsed = parse_ensemble(text)
    assert parsed.ensemble is None
    assert parsed.errors[0].line > 0


def test_depth_limit_counts_what_aliases_add():
    levels = "a0: &a0 {x: 1}\n" + "\n".join(f"a{n}: &a{n} {{x: *a{n - 1}}}" for n in range(1, 40))
    assert "nested deeper than 32" in only_error(levels)


def test_file_of_100_mb_is_refused_unread(tmp_path):
    path = tmp_path / "large.yaml"
    with path.open("wb") as file:
        file.truncate(100 << 20)
    report = ProblemReport()
    tracemalloc.start()
    assert read_source_file(path, report, max_bytes=1 << 20) is None
    peak = tracemalloc.get_traced_memory()[1]
    tracemalloc.stop()
    assert "larger than 1024 KiB" in report.errors[0].message
    assert peak < 1_000_000


def test_endless_file_is_read_up_to_the_limit_only():
    from pathlib import Path

    report = ProblemReport()
    assert read_source_file(Path("/dev/zero"), report, max_bytes=1 << 20) is None
    assert "larger than" in report.errors[0].message


def test_text_over_the_limit_is_refused():
    assert "larger than" in only_error("x" * ((1 << 20) + 1))
    assert "larger than" in only_error("ä" * (1 << 20))
    assert "larger than" in only_error(b" " * ((1 << 20) + 1))


@pytest.mark.parametrize(
    "tag", ["!!python/object:os.system", "!!python/object/apply:os.system ['true']", "!custom", "!!binary"]
)
def test_tags_are_refused_and_never_constructed(tag):
    parsed = parse_ensemble(f"allocations: {tag} x\n" if "[" not in tag else f"allocations: {tag}\n")
    assert parsed.ensemble is None
    assert any("the tag !" in error.message for error in parsed.errors)


def test_core_yaml_tags_are_accepted():
    assert tree_to_json(tree("a: !!str 1\nb: !!int 2\nc: !!map {d: !!seq []}")) == {
        "a": "1",
        "b": 2,
        "c": {"d": []},
    }


def test_duplicate_keys_name_both_places():
    parsed = parse_ensemble(GOOD.replace("    type: task\n", "    type: task\n    type: service\n"))
    (error,) = parsed.errors
    assert (error.path, error.line) == ("allocations.a.type", 5)
    assert "twice" in error.message
    assert "line 4" in error.hint


@pytest.mark.parametrize("value", [".nan", ".inf", "-.inf", ".NaN"])
def test_infinite_or_nan_size_is_refused(value):
    parsed = parse_ensemble(GOOD.replace("ram: {size: 1}", f"ram: {{size: {value}}}"))
    (error,) = parsed.errors
    assert error.path == "allocations.a.resources.ram.size"
    assert "finite" in error.message


@pytest.mark.parametrize(
    "value", ["nan", "0", "-1", "1e999", "1e-999", "9" * 400, "9" * 60, "true", "[1]", "1 QiB", '""']
)
def test_invalid_size_is_reported_at_its_path(value):
    parsed = parse_ensemble(GOOD.replace("ram: {size: 1}", f"ram: {{size: {value}}}"))
    assert [error.path for error in parsed.errors] == ["allocations.a.resources.ram.size"]


def test_scalars_follow_yaml_1_2():
    text = "[no, on, yes, off, 012, 0o17, 0x1F, 1_000, 1:30, ~, null, true, 2026-01-01, '1', 1e3, .5, +7]"
    assert tree_to_json(tree(text)) == [
        "no", "on", "yes", "off", 12, 15, 31, "1_000", "1:30", None, None, True, "2026-01-01", "1", 1000.0, 0.5, 7,
    ]  # fmt: skip


def test_own_keys_of_a_map_override_merge_keys():
    found = tree_to_json(tree("b: &b {x: 1, y: 2}\nc: &c {y: 3, z: 4}\nd: {<<: [*b, *c], x: 9}"))
    assert found["d"] == {"x": 9, "y": 2, "z": 4}


@pytest.mark.parametrize(
    ("source", "message"),
    [
        (b"\xff\xfea\x00:\x00 \x00\x00\xd8", "UTF-16"),
        (b"a: 1\n" + "b: 2\n".encode("utf-16-le"), "U+0000"),
        (b"a: \xff\n", "not UTF-8"),
        ("a: caf\xe9\n".encode("cp1252"), "byte 0xe9 is not UTF-8"),
        (b"a: \x00\n", "U+0000"),
        ("a: \x1b[31m", "U+001B"),
        ("a: \ud800", "U+D800"),
        ("", "empty"),
        ("---\n", "empty"),
        ("- a\n", "map"),
        ("hello", "map"),
        ("a: 1\n---\nb: 2\n", "second document"),
        ("a:\n\t- b", "YAML"),
        ("a: [1, 2", "YAML"),
        ("? [a]\n: b\n", "key must be text"),
    ],
)
def test_broken_sources_get_one_clear_error(source, message):
    parsed = parse_ensemble(source)
    assert parsed.ensemble is None
    assert any(message in error.message for error in parsed.errors)
    assert all(error.hint for error in parsed.errors)


def test_crlf_line_endings_and_editor_encodings_are_accepted():
    ours = parse_ensemble(GOOD).require_ensemble()
    for encoding in ("utf-8-sig", "utf-16", "utf-16-le", "utf-32"):
        assert parse_ensemble(GOOD.replace("\n", "\r\n").encode(encoding)).require_ensemble() == ours


@pytest.mark.parametrize(
    ("before", "after", "line", "message"),
    [
        ("  a:", "\xa0\xa0a:", 3, "non-breaking space (U+00A0)"),
        ("type: task", "type:\xa0task", 4, "behind 'type:' is a non-breaking space"),
        ("\nallocations", "```yaml\nallocations", 1, "Markdown fence"),
        ("    type: task", "\ttype: task", 4, "indented with a tab"),
    ],
)
def test_copy_and_paste_damage_is_reported_with_its_line(before, after, line, message):
    errors = parse_ensemble(GOOD.replace(before, after, 1)).errors
    assert any(error.line == line and message in error.message for error in errors), errors


@pytest.mark.parametrize(("name", "said"), [("“shop”", "typographic"), ("my\xa0shop", "non-breaking space")])
def test_lookalike_quotes_and_spaces_are_kept_as_text_with_a_warning(name, said):
    parsed = parse_ensemble(f"{GOOD}metadata: {{name: {name}}}\n")
    assert parsed.require_ensemble().metadata["name"] == name
    assert [(w.path, said in w.message) for w in parsed.warnings] == [("metadata.name", True)]


def test_json_with_escaped_astral_characters_is_parsed():
    document = {"metadata": {"name": "\U0001f680"}}
    assert tree_to_json(tree(json.dumps(document))) == document


def test_ten_thousand_allocations_are_the_limit():
    def text(count: int) -> str:
        names = [f"a{n}" for n in range(count)]
        body = "x: &x {type: task, executor: docker, resources: &r {cpu: {cores: 1}, ram: {size: 1}, disk: {size: 1}}"
        body += ", execution: {type: docker, image: alpine}}\nallocations:\n"
        body += "".join(f" {name}: *x\n" for name in names)
        return body + f"nodes: {{n: {{allocations: [{', '.join(names)}]}}}}"

    assert len(parse_ensemble(text(10_000)).require_ensemble().allocations) == 10_000
    parsed = parse_ensemble(text(10_001))
    assert [error.path for error in parsed.errors] == ["allocations"]
    assert "10001 allocations are more than 10000" in parsed.errors[0].message


def test_number_of_problems_is_bounded():
    parsed = parse_ensemble("allocations:\n" + "".join(f"  a{n}: 1\n" for n in range(5000)))
    assert len(parsed.errors) == 201


@given(st.text(max_size=300))
def test_arbitrary_text_never_raises(text):
    parsed = parse_ensemble(text)
    assert (parsed.ensemble is None) == bool(parsed.errors)


@given(st.binary(max_size=300))
def test_arbitrary_bytes_never_raise(data):
    parse_ensemble(data)


YAML_LIKE = st.text(alphabet="ab:{}[]&*!<>-|,#'\"\n ?~$%@1.0", max_size=120)


@given(YAML_LIKE)
@settings(max_examples=count_examples(200))
def test_arbitrary_yaml_like_text_never_raises(text):
    parse_ensemble(text)


PLAIN = st.recursive(
    st.none() | st.booleans() | st.integers() | st.floats() | st.text(string.printable, max_size=8),
    lambda inner: st.lists(inner, max_size=3) | st.dictionaries(st.text(max_size=6), inner, max_size=3),
    max_leaves=8,
)
MEMBERS: tuple[str, ...] = (
    "allocations",
    "nodes",
    "edges",
    "supervisor",
    "keys",
    "scripts",
    "subnet",
    "exclude_peers",
)
MEMBERS += ("metadata", "contracts", "resources", "volumes", "version", "escalation_strategy", "V1")


@given(st.dictionaries(st.sampled_from(MEMBERS), PLAIN, max_size=6))
@settings(max_examples=count_examples(200))
def test_arbitrary_document_never_raises(document):
    parsed = parse_ensemble_document(document)
    assert (parsed.ensemble is None) == bool(parsed.errors)


@given(st.sampled_from(sorted(Numbers.__dataclass_fields__)), PLAIN, st.integers(0, 30))
@settings(max_examples=count_examples(200))
def test_wrong_value_in_any_field_never_raises(_, value, position):
    """Put any value in the place of any member of a valid ensemble."""
    document = tree_to_json(tree(GOOD))
    places: list[tuple[dict[str, object], str]] = []

    def walk(node: object) -> None:
        if isinstance(node, dict):
            for key, child in node.items():
                places.append((node, key))
                walk(child)

    walk(document)
    holder, key = places[position % len(places)]
    holder[key] = value
    parse_ensemble_document(document)


def test_parsed_keys_know_their_line_and_column():
    root = tree("a: 1\nb:\n  c: [x,\n      y]\n")
    assert isinstance(root, Mapping)
    assert (root.locate_key("b").line, root.locate_key("b").column) == (2, 1)


@pytest.mark.parametrize(
    "text",
    ["a: &a x\n" * 100_000, "? " * 500_000, '"' + "\\x41" * 250_000, "- - " * 250_000, "*a " * 300_000],
    ids=["anchors", "keys", "escapes", "dashes", "aliases"],
)
def test_pathological_texts_at_the_size_limit_are_rejected_quickly(text):
    """Quadratic work on these would run into the time-out of the test."""
    assert parse_ensemble(text).errors
