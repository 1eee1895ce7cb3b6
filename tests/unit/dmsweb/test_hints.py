"""Commands that messages and pages name exist, with the options that they are named with; for docs: test_docs."""

from __future__ import annotations

import ast
import html
import re
from collections.abc import Iterator
from functools import cache
from pathlib import Path

import click
import pytest

from dmsweb.cli.help.table import COMMANDS, NOUNS
from dmsweb.cli.main import cli
from tests.support.require import ROOT
from tests.support.spelling import list_misspelled_commands

pytestmark = pytest.mark.slow

SOURCE_PACKAGES = ("capabilities", "node", "deployments", "workers", "dmsweb")
HOLE = "{}"  # what a text has filled in
COMMAND = re.compile(r"\./dms ((?:(?!\./dms )[^;`<\n#|])*)")
OPTION = re.compile(r"(?<![\w-])--[a-z][a-z-]*")
# A hint of the site that names an option alone is read by whoever deploys, with either of these verbs ..
DEPLOY = ("deploy", "run")
# .. or is about another verb.
OF_ANOTHER = {
    "--for": "allow",
    "--force": "worker",
    "--key": "cap new",
    "--node": "volume delete",
    "--owner": "volume delete",
    "--profile": "translate",
    "--pull": "apply",
    "--reset": "apply",
}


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


def test_every_command_named_in_a_message_exists() -> None:
    named = {(path, found[1].strip()) for path, text in list_user_texts() for found in COMMAND.finditer(text)}
    assert len(named) > 150
    wrong = [
        f"{path}: ./dms {words}: {reason}"
        for path, words in sorted(named)
        if (reason := find_command_fault(words))
    ]
    assert not wrong, "\n".join(wrong)


def test_every_command_is_spelled_as_the_help_teaches_it() -> None:
    wrong = [
        f"{path}: {correction}"
        for path, text in list_user_texts()
        for correction in list_misspelled_commands(text)
    ]
    assert not wrong, "\n".join(wrong)


@pytest.mark.parametrize(
    ("text", "corrections"),
    [
        ("run ./dms onboard, then ./dms deploy", ["write `machines onboard` for `onboard`"]),
        ("sudo dms --home /srv user list", ["write `people` for `user`"]),
        ("`dms shutdown web`", ["write `stop` for `shutdown`"]),
        ("./dms machines onboard uses the dms key", []),
    ],
)
def test_a_misspelled_command_is_found(text: str, corrections: list[str]) -> None:
    assert list_misspelled_commands(text) == corrections


def test_every_option_named_in_a_hint_belongs_to_its_command() -> None:
    wrong = []
    for path, text in list_user_texts():
        if (
            not path.startswith(SOURCE_PACKAGES[:3])
            or "./dms" in text
            or not re.match(r"\w+ .*--[a-z]", text)
        ):
            continue
        for option in OPTION.findall(text.replace("RUN --mount", "")):
            verbs = (OF_ANOTHER[option],) if option in OF_ANOTHER else DEPLOY
            wrong += [
                f"{path}: {text[:80]!r}: {verb} has no {option}"
                for verb in verbs
                if find_command_fault(f"{verb} {option}")
            ]
    assert not wrong, "\n".join(wrong)


@pytest.mark.parametrize(
    ("words", "why"),
    [
        ("capability set --location Europe", "1 words before --location, and it takes 0"),
        ("capability --location Europe sets it", ""),
        ("run --queues IMAGE", "no option --queues"),
        ("cap give bob", "no command 'give'"),
        ("run --executor process -- echo --loud", ""),
    ],
)
def test_checker_detects_an_unknown_command_or_option(words: str, why: str) -> None:
    assert find_command_fault(words) == why
    assert set(DEPLOY) <= set(COMMANDS)
