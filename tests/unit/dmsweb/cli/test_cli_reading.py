"""The command line reads people's text files however their programs have saved them."""

import pytest
from hypothesis import given, seed
from hypothesis import strategies as st

from capabilities.rules.refusal import Refusal
from capabilities.rules.text import decode_text_file
from deployments.rules.names import validate_deployment_name
from dmsweb.cli.common.text_files import read_text

LINES = st.lists(st.text(st.characters(codec="utf-8", exclude_characters="\r\n\0\ufeff")), min_size=1)


@seed(53)
@given(
    LINES, st.sampled_from(["\n", "\r\n", "\r"]), st.sampled_from(["utf-8", "utf-8-sig", "utf-16", "utf-32"])
)
def test_text_file_decodes_the_same_in_any_encoding_and_line_ending(lines, end, encoding):
    assert decode_text_file(end.join(lines).encode(encoding)).split("\n") == lines


@pytest.mark.parametrize(
    ("data", "said"),
    [
        (b"one\ntw\xf6", "line 2: byte 0xf6 is not UTF-8"),
        (b"x" * 2000, "more than 1 KiB"),
        (None, "No such file"),
    ],
)
def test_a_file_that_cannot_be_read_is_refused_with_its_name_and_the_cause(tmp_path, data, said):
    if data:
        (tmp_path / "lines").write_bytes(data)
    with pytest.raises(Refusal, match=f"lines: .*{said}"):
        read_text(tmp_path / "lines", max_bytes=1024)


@pytest.mark.parametrize("name", ["shop\r", "a\x1b[2Jb", "\u202egpj.exe"])
def test_a_name_with_a_control_character_is_refused(name):
    with pytest.raises(Refusal) as refusal:
        validate_deployment_name(name)
    assert refusal.value.code == "invalid_name" and refusal.value.detail.isascii()
    assert validate_deployment_name("Köln, 東京") == "Köln, 東京"
