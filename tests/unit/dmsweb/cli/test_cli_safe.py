"""A log on a terminal: colours pass, nothing else steers it, wherever the chunks are cut."""

import sys

import pytest

from dmsweb.cli.common.output import LogSanitizer, Output, build_table

TEXT = (
    b"plain \x1b[31mred\x1b[0m\ttab\r\n\x1b[2J\x1b[1;1Hgone\x1b]0;title\x07bell\x07 back\x08"
    + " ü\x9b31m\n".encode()
)


@pytest.mark.parametrize("size", [1, 2, 3, 1000])
def test_log_filter_passes_only_colour_escape_sequences(size: int) -> None:
    safe = LogSanitizer()
    out = b"".join(safe.text(TEXT[start : start + size]) for start in range(0, len(TEXT), size))
    clean = "plain \x1b[31mred\x1b[0m\ttab\ngonebell back ü31m\n".encode()
    assert out == clean


def test_table_headers_are_plain_text_in_a_terminal(capsys, monkeypatch) -> None:
    """`compare` has the names of a job's metrics and variables in its headers."""
    monkeypatch.setattr(sys.stdout, "isatty", lambda: True)
    Output().print_table(build_table(["loss[val]", "rate[/s]", "A\x1b[2J"], [["1", "2", "3"]]))
    printed = capsys.readouterr().out
    assert "loss[val]" in printed and "rate[/s]" in printed and "\x1b[2J" not in printed
