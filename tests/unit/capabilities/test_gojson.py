"""Go's JSON: the rules one by one (tests/interop compares with Go itself)."""

import json
from collections.abc import Callable
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from capabilities.rules.gojson import (
    UINT64_MAX,
    InvalidJsonError,
    dumpb,
    dumps,
    loads,
    quote,
    quote_bytes,
    read_json_bytes,
    read_json_fields,
    read_json_string,
    read_json_strings,
    read_json_uint64,
)

NAMES = frozenset({"msg", "opt"})
VALUES = st.recursive(
    st.none() | st.booleans() | st.integers(-(2**63), UINT64_MAX) | st.text(max_size=20),
    lambda inner: st.lists(inner, max_size=4) | st.dictionaries(st.text(max_size=8), inner, max_size=4),
    max_leaves=20,
)


@pytest.mark.parametrize(
    ("text", "literal"),
    [
        ("plain/é\U0001f600", '"plain/é\U0001f600"'),
        ("<a>&", r'"\u003ca\u003e\u0026"'),
        ("\u2028\u2029", r'"\u2028\u2029"'),
        ('"\\', r'"\"\\"'),
        ("\n\r\t", r'"\n\r\t"'),
        ("\b\f\0\x1f", r'"\u0008\u000c\u0000\u001f"'),
        ("\x7f\u0085\ufffd", '"\x7f\u0085\ufffd"'),
        ("\udcff", r'"\ufffd"'),
    ],
)
def test_strings_are_quoted_as_go_quotes_them(text: str, literal: str) -> None:
    assert quote(text) == literal


def test_non_string_values_are_encoded_as_in_go_and_unknown_types_rejected() -> None:
    value = {"b": [True, False, None], "a": {"n": UINT64_MAX, "s": b"\xff\xfe"}, "e": {}, "l": []}
    assert dumps(value) == ('{"b":[true,false,null],"a":{"n":18446744073709551615,"s":"//4="},"e":{},"l":[]}')
    assert quote_bytes(b"") == '""'
    for foreign in (1.5, {1, 2}, object()):
        with pytest.raises(TypeError):
            dumps(foreign)


@given(VALUES)
def test_json_survives_a_round_trip(value: object) -> None:
    data = dumpb(value)
    assert loads(data, max_bytes=len(data)) == value == json.loads(data)


@pytest.mark.parametrize(
    ("data", "value"),
    [
        (rb'"\ud800"', "\ufffd"),
        (rb'"\ud83d\ude00"', "\U0001f600"),
        (rb'"\ude00\ud83d"', "\ufffd\ufffd"),
        (rb'{"\udcff":["\uDBFF"]}', {"\ufffd": ["\ufffd"]}),
    ],
)
def test_lone_surrogate_becomes_the_replacement_character(data: bytes, value: object) -> None:
    assert loads(data, max_bytes=100) == value


@pytest.mark.parametrize(
    ("data", "place"),
    [
        (b'"\xff"', "byte 1 (0xff)"),
        (b'{"\xc3\xa9":"a\xc0\xaf"}', "byte 8 (0xc0)"),
        (b'["\xed\xa0\x80"]', "byte 2 (0xed)"),
        (b'"\xe2\x82"', "byte 1 (0xe2)"),
        (b'"\xf4\x90\x80\x80"', "byte 1 (0xf4)"),
        (b"{}\x80", "byte 2 (0x80)"),
    ],
)
def test_invalid_utf8_is_refused_with_its_byte_position(data: bytes, place: str) -> None:
    with pytest.raises(InvalidJsonError, match="not UTF-8") as caught:
        loads(data, max_bytes=100)
    assert caught.value.code == "invalid_message"
    assert caught.value.detail.endswith(place)


@pytest.mark.parametrize(
    "data",
    [
        b"",
        b"{",
        b"NaN",
        b"-Infinity",
        b"1e999",
        b"[1,]",
        b"{'a':1}",
        b'"\n"',
        b"\xef\xbb\xbf{}",
        b"{}x",
        b"[" * 200_000,
        b'{"a":' * 100_000,
        b"1" * 100_000,
    ],
)
def test_invalid_json_is_refused_with_a_short_message(data: bytes) -> None:
    with pytest.raises(InvalidJsonError) as caught:
        loads(data, max_bytes=1 << 20)
    assert caught.value.code == "invalid_message"
    assert len(caught.value.detail) < 300


@pytest.mark.parametrize("text", ['{"a":1,"a":1}', '[{"x":{"b":1,"a":1,"b":2}}]', '{"a":1,"\\u0061":2}'])
def test_duplicate_object_key_is_refused(text: str) -> None:
    with pytest.raises(InvalidJsonError, match="given twice"):
        loads(text.encode(), max_bytes=100)


def test_json_over_the_size_limit_is_refused() -> None:
    assert loads(b'"1234"', max_bytes=6) == "1234"
    with pytest.raises(InvalidJsonError, match="6 bytes of JSON, 5 are allowed"):
        loads(b'"1234"', max_bytes=5)


def test_field_names_match_in_any_case_and_duplicates_are_refused() -> None:
    assert read_json_fields({"MSG": 1, "oPt": 2, "other": 3}, NAMES, "x") == {"msg": 1, "opt": 2}
    for twice in ({"msg": 1, "MSG": 2}, {"MSG": 1, "Msg": 2}):
        with pytest.raises(InvalidJsonError, match="given twice"):
            read_json_fields(twice, NAMES, "x")
    others: list[Any] = [None, [], "x", 1, True]
    for other in others:
        with pytest.raises(InvalidJsonError, match="an object is needed"):
            read_json_fields(other, NAMES, "x")


def test_typed_readers_default_null_and_reject_wrong_types() -> None:
    assert (read_json_string(None, "x"), read_json_string("a", "x")) == ("", "a")
    assert (read_json_strings(None, "x"), read_json_strings(["a"], "x")) == ((), ("a",))
    assert (read_json_uint64(None, "x"), read_json_uint64(UINT64_MAX, "x")) == (0, UINT64_MAX)
    assert (read_json_bytes(None, "x"), read_json_bytes("", "x"), read_json_bytes("//4=", "x")) == (
        None,
        b"",
        b"\xff\xfe",
    )
    refused: list[tuple[Callable[[Any, str], Any], list[Any]]] = [
        (read_json_string, [1, [], True]),
        (read_json_strings, ["a", [1], {}]),
        (read_json_uint64, [-1, UINT64_MAX + 1, 1.0, "1", True]),
        (read_json_bytes, ["//4", "//4=\n", "_-8=", "é", 1, ["//4="]]),
    ]
    for read, values in refused:
        for value in values:
            with pytest.raises(InvalidJsonError):
                read(value, "x")


@pytest.mark.parametrize("levels", [901, 5_000])
def test_depth_limit_is_the_same_in_every_python(levels: int) -> None:
    assert loads(b'{"a":' * 500 + b"1" + b"}" * 500, max_bytes=1 << 20)
    with pytest.raises(InvalidJsonError, match="nested too deeply"):
        loads(b"[" * levels + b"]" * levels, max_bytes=1 << 20)
