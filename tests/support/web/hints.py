"""Find the texts that people read, and check the commands that they name."""

import ast
import html
import re
from collections.abc import Iterator
from functools import cache
from pathlib import Path

import click

from dmsweb.cli.help.table import NOUNS
from dmsweb.cli.main import cli
from tests.support.require import ROOT

SOURCE_PACKAGES = ("capabilities", "node", "deployments", "workers", "dmsweb")
HOLE = "{}"  # what a text has filled in


def extract_texts(path: Path) -> Iterator[str]:
    """Yield every text in a Python file, with a hole where something is filled in."""
    source = path.read_text()
    if not any(mark in source for mark in ("{DMS} ", "sudo dms ", "`dms ", " --")):
        return
    tree = ast.parse(source)
    pieces = {id(part) for node in ast.walk(tree) if isinstance(node, ast.JoinedStr) for part in node.values}
    for node in ast.walk(tree):
        if isinstance(node, ast.JoinedStr):
            yield "".join(map(render_fstring_part, node.values))
        elif isinstance(node, ast.Constant) and isinstance(node.value, str) and id(node) not in pieces:
            yield node.value


def render_fstring_part(part: ast.expr) -> str:
    """Return a part of an f-string: the command's name where the code has it, a hole for anything else."""
    if isinstance(part, ast.Constant):
        return str(part.value)
    return "./dms" if ast.unparse(part) in ("{DMS}", "f'{DMS}'", 'f"{DMS}"') else HOLE


@cache
def list_user_texts() -> tuple[tuple[str, str], ...]:
    """Return each text that people may read, with its file."""
    return tuple(_read_user_texts())


def _read_user_texts() -> Iterator[tuple[str, str]]:
    for room in SOURCE_PACKAGES:
        for path in sorted(Path(ROOT, room).rglob("*.py")):
            if "migrations" not in path.parts:
                yield from ((str(path.relative_to(ROOT)), text) for text in extract_texts(path))
    for path in sorted(Path(ROOT, "templates").rglob("*.html")):
        text = re.sub(r"\{%.*?%\}|\{\{.*?\}\}", HOLE, path.read_text())
        yield str(path.relative_to(ROOT)), html.unescape(text)


def find_command_fault(words: str) -> str:
    """Return what is wrong with a command as it is named, with the sentence that goes on behind it; or nothing."""
    context = click.Context(cli)
    command: click.Command = cli
    quoted = re.sub(r"\"[^\"]*\"|'[^']*'", "QUOTED", words)
    tokens = [word.strip("(',.:") for word in re.split(r"[,.)]\s|[)\"]", quoted)[0].split()]
    while isinstance(command, click.Group) and tokens and re.fullmatch(r"[a-z][a-z-]*", tokens[0]):
        found = command.get_command(context, tokens[0])
        if found is None and command.name in NOUNS and tokens[0] == "shows":
            return ""  # a noun alone is a command, and the sentence goes on
        if found is None:
            return f"no command {tokens[0]!r}"
        command = found
        tokens.pop(0)
    if isinstance(command, click.Group):
        return ""
    options = {name: one for one in command.params if isinstance(one, click.Option)
               for name in (*one.opts, *one.secondary_opts)}  # fmt: skip
    room = sum(
        float("inf") if one.nargs < 0 else one.nargs
        for one in command.params
        if isinstance(one, click.Argument)
    )
    bare = 0
    while tokens and tokens[0] != "--":
        token = tokens.pop(0)
        name = token.partition("=")[0]
        if not re.match(r"--?[a-z]", token):
            bare += 1
        elif name not in options and command.ignore_unknown_options:
            break  # they are another program's
        elif name not in options and name != "--help":
            return f"no option {name}"
        elif bare > room:
            return f"{bare} words before {name}, and it takes {room:g}"
        elif name != "--help" and not options[name].is_flag and "=" not in token:
            del tokens[: options[name].nargs]
    return ""
