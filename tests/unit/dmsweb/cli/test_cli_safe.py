"""Output on a terminal: colours and redraws pass, nothing else steers it, wherever the chunks are cut."""

import random
import re
import sys

import pytest

from dmsweb.cli.common.output import Output, build_table
from dmsweb.cli.common.terminal_filter import TerminalFilter
from tests.support.examples import get_search_length, get_search_seed

REDRAWS = "plain \x1b[31mred\x1b[0m\ttab\r\n 50%\r\x1b[1A\x1b[2K\x1b[?25l\b\b"
TEXT = f"{REDRAWS}\x1b[2J\x1b[1;1Hgone\x1b]0;title\x07bell\x07 ü\x9b31m\n".encode()
PIECES = [
    *(
        bytes([byte])
        for byte in b"\x1b\x1b\x1b[[]P_\\?>;: 0125mnKAHchlt\x07\x05\x0e\x18\r\n\x7f\x9b\x9d\xc2\xe2"
    ),
    *(b"\x1b[", b"\x1b]52;c;", b"\x1b[6n", b"\x1b[31m", b"\xc2\x9b", "ü█".encode(), b"1" * 63, b"x" * 4095),
]
HARMLESS = re.compile(r"(\x1b\[([0-9;:]*m|[0-9]*[A-GK]|\?25[hl])|[\b\t\n\r -~\xa0-\U0010ffff])*+")


def filter_in_chunks(data: bytes, size: int) -> bytes:
    terminal_filter = TerminalFilter()
    return b"".join(terminal_filter.filter_chunk(data[at : at + size]) for at in range(0, len(data), size))


@pytest.mark.parametrize("size", [1, 2, 3, 1000])
def test_filter_passes_only_colours_and_redraws(size: int) -> None:
    assert filter_in_chunks(TEXT, size) == f"{REDRAWS}gonebell ü31m\n".encode()


def test_random_output_is_harmless_and_independent_of_its_chunks() -> None:
    """DMS_TEST_SEED repeats a failure."""
    chance = random.Random(get_search_seed())
    for _ in range(get_search_length(20_000)):
        data = b"".join(chance.choices(PIECES, k=chance.randint(1, 30)))
        shown = filter_in_chunks(data, len(data))
        assert HARMLESS.fullmatch(shown.decode()), data
        assert filter_in_chunks(data, chance.randint(1, 9) + len(data) // 100) == shown, data
        assert filter_in_chunks(shown + b" ", 1 << 20) == shown + b" ", data


def test_table_headers_are_plain_text_in_a_terminal(capsys, monkeypatch) -> None:
    """`compare` has the names of a job's metrics and variables in its headers."""
    monkeypatch.setattr(sys.stdout, "isatty", lambda: True)
    Output().print_table(build_table(["loss[val]", "rate[/s]", "A\x1b[2J"], [["1", "2", "3"]]))
    printed = capsys.readouterr().out
    assert "loss[val]" in printed and "rate[/s]" in printed and "\x1b[2J" not in printed
