"""The reference of commands, from the declarations that also give `--help` its text."""

from __future__ import annotations

import inspect
import re
import textwrap
from collections.abc import Iterator

import click

from dmsweb.cli.main import SECTIONS, cli

INTRODUCTION = """\
# Commands

`./dms COMMAND --help` prints the same texts; `python manage.py manual` generates this page from them.
These options work with every command, before or after its name:"""


def commands_page() -> str:
    """Return the page in Markdown."""
    root = click.Context(cli, info_name="./dms")
    blocks = [INTRODUCTION, _table(_options(root))]
    for title, names in SECTIONS.items():
        blocks.append(f"## {title}")
        for name in names.split():
            blocks += _command(root, name, frozenset(_options(root)))
    return "\n\n".join(filter(None, blocks)) + "\n"


def _command(parent: click.Context, name: str, common: frozenset[tuple[str, str]]) -> Iterator[str]:
    """Yield the blocks of a command, and those of the commands below it."""
    assert isinstance(parent.command, click.Group)
    command = parent.command.get_command(parent, name)
    if command is None or command.hidden:
        return
    context = click.Context(command, parent, name)
    path = f"{parent.info_name} {name}"
    context.info_name = path
    yield f"{'###' if parent.parent is None else '####'} {path.removeprefix('./')}"
    if not isinstance(command, click.Group) or command.invoke_without_command:
        yield "    " + " ".join([path, *command.collect_usage_pieces(context)])
    yield from _paragraphs(command.help or "")
    yield _table([row for row in _options(context) if row not in common])
    yield from _paragraphs(command.epilog or "")
    if isinstance(command, click.Group):
        for below in command.list_commands(context):
            yield from _command(context, below, common)


def _options(context: click.Context) -> list[tuple[str, str]]:
    records = (
        one.get_help_record(context) for one in context.command.params if isinstance(one, click.Option)
    )
    return [record for record in records if record]


def _table(options: list[tuple[str, str]]) -> str:
    cells = [(f"`{names}`", _escaped(about)) for names, about in options]
    rows = ["| " + " | ".join(cell.replace("|", r"\|") for cell in row) + " |" for row in cells]
    return "\n".join(["| option | effect |", "|---|---|", *rows]) if rows else ""


def _paragraphs(text: str) -> Iterator[str]:
    for paragraph in inspect.cleandoc(text).split("\n\n"):
        if paragraph.startswith("\b"):  # click's mark for lines that it does not wrap
            yield textwrap.indent(textwrap.dedent(paragraph.partition("\n")[2]), "    ")
        else:
            yield _escaped(paragraph)


def _escaped(text: str) -> str:
    """Return the text in one line, so that Markdown shows it as it is. Words in backticks are code already."""
    return re.sub(r"(`[^`]*`)|[\\*<$]|\](?=\()", lambda one: one[1] or f"\\{one[0]}", " ".join(text.split()))
