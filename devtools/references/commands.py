"""The reference of commands, from the declarations that also give `--help` its text."""

import inspect
import re
import textwrap
from collections.abc import Iterator

import click

from devtools.references.tables import page, table
from dmsweb.cli.help.table import ALIASES
from dmsweb.cli.help.text import group_command_options, group_commands_by_chapter, iter_subcommand_contexts
from dmsweb.cli.main import cli

INTRODUCTION = """\
# Command-line reference

This page lists every command of `dms` with its options. `dms COMMAND -h` prints the same text with examples.

    dms deploy compose.yaml          # everyday commands stand alone
    dms deployments rollback shop    # the others are grouped under a noun
    dms machines                     # a noun alone runs its first command, here `list`

If the name of a command is unambiguous, as `rollback` is, the command also works without its noun. The following
options work with every command, before or after its name:"""
ALIASES_ABOUT = "These aliases come from Docker. Each keeps its own options, which `-h` lists."


def commands_page() -> str:
    """Return the page in Markdown."""
    root = click.Context(cli, info_name="dms")
    common = [record for parameter in cli.params if (record := parameter.get_help_record(root))]
    blocks, seen = [INTRODUCTION, _table("option", common)], dict[click.Command, str]()
    for title, contexts in group_commands_by_chapter(root).items():
        blocks.append(f"## {title}")
        for context in sorted(contexts, key=lambda context: context.info_name == "compose"):
            blocks += _command(context, "###", seen)
    aliases = [(f"`{name}`", f"`{taught}`") for name, taught in ALIASES.items()]
    blocks += ["## Aliases", ALIASES_ABOUT, table(("alias", "see"), aliases)]
    # In a checkout, the help names other commands with `./`.
    return page(*filter(None, blocks)).replace("./dms ", "dms ")


def _command(context: click.Context, heading: str, seen: dict[click.Command, str]) -> Iterator[str]:
    """Yield the blocks of a command, and those of the commands below it. A repeated command is explained once."""
    command, path = context.command, context.command_path
    yield f"{heading} {path}"
    if seen.setdefault(command, path) != path:
        yield f"This command is the same as `{seen[command]}`."
        return
    if not isinstance(command, click.Group):
        yield "    " + " ".join([path, *command.collect_usage_pieces(context)])
    yield from _paragraphs(command.help or "")
    for title, rows in group_command_options(context).items():
        yield _table("option" if title == "Options" else title.lower(), rows)
    yield from _paragraphs(command.epilog or "")
    for below in iter_subcommand_contexts(context):
        yield from _command(below, "####", seen)


def _table(title: str, options: list[tuple[str, str]]) -> str:
    cells = [(f"`{names}`", _escaped(about)) for names, about in options]
    rows = [[cell.replace("|", r"\|") for cell in row] for row in cells]
    return table((title, "effect"), rows) if rows else ""


def _paragraphs(text: str) -> Iterator[str]:
    for paragraph in inspect.cleandoc(text).split("\n\n"):
        if paragraph.startswith("\b"):  # click's mark for lines that it does not wrap
            yield textwrap.indent(textwrap.dedent(paragraph.partition("\n")[2]), "    ")
        else:
            yield _escaped(paragraph)


def _escaped(text: str) -> str:
    """Return the text in one line, so that Markdown shows it as it is. Words in backticks are code already."""
    return re.sub(
        r"(`[^`]*`)|[\\*<$]|\](?=\()", lambda match: match[1] or f"\\{match[0]}", " ".join(text.split())
    )
