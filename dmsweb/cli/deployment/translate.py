"""`translate`: converts a compose file to an ensemble. This verb needs no site and no Django."""

from __future__ import annotations

from pathlib import Path

import click

from capabilities.rules.refusal import Refusal
from deployments.spec.ensemble.problems import Problem
from deployments.spec.translate import Translation
from dmsweb.cli.common.output import EXIT_FAILED
from dmsweb.cli.common.session import Session, verb
from dmsweb.cli.files.compose import ComposeFiles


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
    project = ComposeFiles.find(files, profiles, env_files, session.output.log)
    assert project is not None  # click demands a file
    done = project.translation()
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
