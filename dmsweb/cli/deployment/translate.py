"""`translate`: converts a compose file to an ensemble. This verb needs no site and no Django."""

from __future__ import annotations

import os
import stat
import sys
from collections.abc import Callable, Sequence
from itertools import islice
from pathlib import Path

import click

from capabilities.rules.numbers import NUMBERS, Numbers
from capabilities.rules.refusal import Refusal
from deployments.ensemble.problems import Problem
from deployments.translate import Files, Folders, Translation, translate
from deployments.translate.project.name import VARIABLE as NAME_VARIABLE
from dmsweb.cli.common.output import EXIT_FAILED
from dmsweb.cli.common.session import Session, verb
from dmsweb.cli.files.luggage import Luggage

STREAM = "-"
# A folder with more entries travels in parts.
FILES_MAX = 200


@verb("translate", help="Convert a compose file (-: standard input) to an ensemble; needs no running site.")
@click.argument("files", metavar="FILE...", nargs=-1, required=True)
@click.option("--out", "-o", default="-", help="File for the ensemble; default: standard output.")
@click.option(
    "--format",
    "-f",
    "format_",
    type=click.Choice(["docker-compose"]),
    default="docker-compose",
    show_default=True,
    help="Format of FILE.",
)
@click.option(
    "--env-file",
    "env_files",
    multiple=True,
    metavar="FILE",
    help="Variables, in place of .env beside the first file. May be repeated.",
)
@click.option(
    "--profile",
    "profiles",
    multiple=True,
    help="Include the services of this profile; * for all. May be repeated.",
)
def translate_(
    session: Session,
    files: tuple[str, ...],
    out: str,
    format_: str,
    env_files: tuple[str, ...],
    profiles: tuple[str, ...],
) -> None:
    """Print or write the ensemble. On stderr, list with its line each setting that could not be converted.

    Further files are merged over the first.
    """
    done = converted(files, project_of(files[0]), profiles=profiles, env_files=env_files)
    if done.text is not None and out != "-":
        try:
            Path(out).write_text(done.text, encoding="utf-8")
        except OSError as error:
            raise Refusal("unwritable", f"{out}: {error.strerror}", hint="give another file to -o") from None
    _say(session, files[0], done)
    if session.json:
        session.output.json(done.document() | {"out": out if out != "-" else ""})
    elif done.text is not None and out == "-":
        # An ensemble is UTF-8, whatever the terminal can show.
        click.echo(done.text.encode(), nl=False)
    if done.text is None:
        session.exit(EXIT_FAILED)


def project_of(file: str) -> Path:
    """Return the folder in which the relative paths of a compose file begin."""
    return Path.cwd() if file == STREAM else Path(file).resolve().parent


def converted(
    files: Sequence[str],
    folder: Path,
    *,
    profiles: Sequence[str] = (),
    env_files: Sequence[str] = (),
    name: str = "",
    content: bytes | None = None,
    numbers: Numbers = NUMBERS,
    luggage: Luggage | None = None,
) -> Translation:
    """Translate compose files on this machine, with its variables. `content` is that of the first, if it is known.

    `luggage` gets the files that must be uploaded; without it they are left out. `name` overrides the project's.
    """
    luggage = luggage or Luggage(packs=False)
    luggage.folder = folder
    return translate(
        read_compose(files[0]) if content is None else content,
        more=[(file, read_compose(file)) for file in files[1:]],
        project="" if files[0] == STREAM else folder.name,
        environ={**os.environ, NAME_VARIABLE: name} if name else os.environ,
        dotenv=[(file, read_compose(file)) for file in env_files] if env_files else None,
        files=reader(folder),
        contents=contents(folder),
        folders=lister(folder),
        beside=luggage,
        profiles=frozenset(profiles),
        numbers=numbers,
    )


def _say(session: Session, file: str, done: Translation) -> None:
    for word, problems in (
        ("error", done.errors),
        ("not carried over", done.not_carried),
        ("assumed", done.assumed),
    ):
        for problem in problems:
            session.output.log(_line(file, word, problem))
    if done.ensemble is None:
        session.output.log(f"{file}: not translated")
        return
    allocations, nodes = len(done.ensemble.allocations), len(done.ensemble.nodes)
    session.output.log(
        f"{file}: translated; allocations: {allocations}, nodes: {nodes}, not carried over: {len(done.not_carried)}"
    )


def _line(file: str, word: str, problem: Problem) -> str:
    hint = f"; {problem.hint}" if problem.hint else ""
    place = (
        f"{problem.file or file}:{problem.line}:{problem.column}" if problem.line else problem.file or file
    )
    path = f"{problem.path}: " if problem.path else ""
    return f"{place}: {word}: {path}{problem.message}{hint}"


def read_compose(file: str) -> bytes:
    """Return the content of a compose file, or of standard input. Raises Refusal if it cannot be read."""
    limit = NUMBERS.ensemble_max_bytes + 1
    try:
        if file == "-":
            return sys.stdin.buffer.read(limit)
        with Path(file).open("rb") as stream:
            return stream.read(limit)
    except (OSError, ValueError) as error:
        reason = error.strerror if isinstance(error, OSError) and error.strerror else str(error)
        raise Refusal(
            "unreadable_file",
            f"{file}: {reason}",
            hint="give the path of a file that you may read, or - for standard input",
        ) from None


def lister(folder: Path) -> Folders:
    """Return a function that lists the files below a folder relative to `folder`, if they are few."""

    def inside(name: str) -> Sequence[str]:
        root = folder / Path(name).expanduser()
        paths = list(islice(root.rglob("*"), FILES_MAX + 1)) if root.is_dir() else []
        if len(paths) > FILES_MAX:
            return ()
        return sorted(str(path.relative_to(root)) for path in paths if path.is_file())

    return inside


def reader(folder: Path) -> Files:
    """Return a function that reads text files relative to `folder`, up to the size limit of an ensemble."""
    read = contents(folder)

    def text(name: str) -> str | None:
        try:
            data = read(name)
            return None if data is None or len(data) > NUMBERS.ensemble_max_bytes else data.decode("utf-8")
        except (Refusal, UnicodeDecodeError):
            return None  # the file travels in parts, or the translation says that it cannot

    return text


def contents(folder: Path) -> Callable[[str], bytes | None]:
    """Return a function that reads files relative to `folder`, as `read_compose` does; None for a missing one."""

    def read(name: str) -> bytes | None:
        try:
            path = folder / Path(name).expanduser()
            mode = path.stat().st_mode
        except (OSError, ValueError, RuntimeError):
            return None
        if stat.S_ISFIFO(mode):
            detail = f"{name} is a named pipe, and reading it might never end"
            raise Refusal(
                "unreadable_file", detail, hint="make it a file; --env-file reads a pipe in place of .env"
            )
        # A folder .env is often a virtual environment.
        return read_compose(str(path.absolute())) if stat.S_ISREG(mode) else None

    return read
