"""Reads and checks an ensemble on this machine, and adds the digests of its build contexts."""

import json
import os
import posixpath
import sys
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import yaml

from capabilities.config.numbers import NUMBERS
from capabilities.rules.refusal import Refusal
from deployments.compose.translation import find_compose_service_names
from deployments.ensemble.parse import EnsembleParseResult, parse_ensemble
from deployments.ensemble.problems import Problem, ProblemReport, SourcePosition
from deployments.ensemble.text.loader import load_yaml_tree
from deployments.ensemble.text.placeholders import UNPACKED, build_placeholder_sources, resolve_placeholders
from deployments.ensemble.text.source import decode_source, read_source_file, read_stream
from deployments.ensemble.text.tree import Mapping, Scalar, Tree
from deployments.ensemble.workload.build import BUILD, CONTEXT, DOCKERFILE
from deployments.formats.answers import Doubt
from deployments.formats.entries import FILE, FOLDER, is_digest
from deployments.formats.repository import is_repository_address
from dmsweb.client.session import SiteSession
from dmsweb.client.uploads.uploads import Uploads

# Returns the digest of a folder with a Dockerfile at this path in it, or else with this text; empty if there is no
# such folder.
ContextPacker = Callable[[str, str, str], str]


def parse_ensemble_file(file: str, content: bytes | None = None) -> EnsembleParseResult:
    """Parse the ensemble in `file`, with placeholders resolved from the environment and the folder of the file."""
    report = ProblemReport()
    text = read_resolved_text(file, report, content)
    if text is not None:
        parsed = parse_ensemble(text)
        if report.errors:
            positions = {(error.line, error.column) for error in report.errors}
            # The report has a better message for each unresolved placeholder, so the parser's own is left out.
            rest = [error for error in parsed.errors if (error.line, error.column) not in positions]
            errors = sorted([*report.errors, *rest], key=lambda error: (error.line, error.column))
            return EnsembleParseResult(None, tuple(errors), parsed.warnings, parsed.effects)
        return parsed
    return EnsembleParseResult(None, tuple(report.errors))


def read_valid_ensemble_text(file: str, content: bytes | None = None, uploads: Uploads | None = None) -> str:
    """Return the ensemble in `file` (`-`: standard input) with its placeholders resolved. Raises Refusal if invalid.

    `content` is that of the file, if somebody has read it already: a pipe can be read only once. `uploads` gets the
    folders that must be uploaded.
    """
    report = ProblemReport()
    text = read_resolved_text(file, report, content, uploads)
    if text is None or report.errors:
        EnsembleParseResult(None, tuple(report.errors)).require_ensemble()
    parse_ensemble(text or "").require_ensemble()
    return text or ""


def require_self_contained_ensemble(content: bytes) -> None:
    """Raise Refusal if an ensemble from the site would be filled with variables or files of this machine."""
    report, folders = ProblemReport(), list[str]()

    def note_folder(folder: str, dockerfile: str, inline: str) -> str:
        folders.append(folder)
        return ""

    if (text := decode_source(content, report, max_bytes=NUMBERS.ensemble_max_bytes)) is not None:
        resolve_placeholders(text, report, sources={})
        substitute_context_digests(text, note_folder)
    if (
        report.errors
        or not all(map(is_repository_address, folders))
        or find_compose_service_names(content) is not None
    ):
        raise Refusal(
            "unexpected_response",
            "the site's ensemble is invalid, or asks for variables or files of this computer, so nothing was sent",
            hint="--print shows it",
        )


def report_ensemble_warnings(session: SiteSession, file: str, text: str, *, strict: bool) -> list[Doubt]:
    """Report the warnings about an ensemble before any request to a site, and return them.

    With `strict`, raise Refusal if there are any.
    """
    parsed = parse_ensemble(text)
    if strict:
        parsed.require_no_warnings()
    for problem in parsed.all_warnings:
        session.output.log(format_problem_line(file, "warning", problem))
    return [problem.document() for problem in parsed.all_warnings]


def read_resolved_text(
    file: str, report: ProblemReport, content: bytes | None = None, uploads: Uploads | None = None
) -> str | None:
    """Return the text of `file` with its placeholders resolved on this machine, or None if it cannot be read."""
    limit = NUMBERS.ensemble_max_bytes
    text = (
        _read_file_text(file, report) if content is None else decode_source(content, report, max_bytes=limit)
    )
    if text is None:
        return None
    folder = Path.cwd() if file == "-" else Path(file).parent
    packed = None
    if uploads is not None:
        uploads.folder = folder
        packed = uploads.pack_if_exists
    text = resolve_placeholders(text, report, build_placeholder_sources(folder, os.environ, packed))
    return substitute_context_digests(
        text, make_context_checker(folder) if uploads is None else make_context_packer(uploads)
    )


def _read_file_text(file: str, report: ProblemReport) -> str | None:
    limit = NUMBERS.ensemble_max_bytes
    try:
        if file == "-":
            data = read_stream(sys.stdin.buffer, report, max_bytes=limit)
        else:
            data = read_source_file(Path(file), report, max_bytes=limit)
    except (OSError, ValueError) as error:
        reason = error.strerror if isinstance(error, OSError) and error.strerror else str(error)
        report.error(
            "", SourcePosition(), f"{file}: {reason}", "give the path of an ensemble, or - for standard input"
        )
        return None
    return None if data is None else decode_source(data, report, max_bytes=limit)


def format_problem_line(file: str, severity: str, problem: Problem) -> str:
    """Return an error or a warning as a line that begins with its place."""
    file = problem.file or file
    where = f"{file}:{problem.line}:{problem.column}" if problem.line else file
    path = f"{problem.path}: " if problem.path else ""
    hint = f"; {problem.hint}" if problem.hint else ""
    return f"{where}: {severity}: {path}{problem.message}{hint}"


def make_context_packer(uploads: Uploads) -> ContextPacker:
    """Return a function that packs folders. It raises Refusal if one has no Dockerfile."""

    def pack(folder: str, dockerfile: str, inline: str) -> str:
        if uploads.detect_kind(folder) != FOLDER:
            return ""
        place = posixpath.join(folder, dockerfile)
        if dockerfile and not is_repository_address(folder) and uploads.detect_kind(place) != FILE:
            hint = "write its path in the folder: `build: {context: .., dockerfile: ..}`"
            raise Refusal("no_dockerfile", f"there is no file {place}", hint=hint)
        return uploads.pack_build_context(folder, dockerfile, inline=inline)

    return pack


def make_context_checker(top: Path) -> ContextPacker:
    """Return a function that only looks whether the folders exist, as seen from the folder of the ensemble."""

    def check_exists(folder: str, dockerfile: str, inline: str) -> str:
        return UNPACKED if is_repository_address(folder) or (top / folder / dockerfile).exists() else ""

    return check_exists


def substitute_context_digests(text: str, pack: ContextPacker) -> str:
    """Return the ensemble with a digest in place of each folder in `build`. Lines and comments stay."""
    if BUILD not in text:
        return text
    folders = {
        node.mark: (node.text, dockerfile, inline)
        for node, dockerfile, inline in _iter_build_contexts(load_yaml_tree(text, ProblemReport()))
    }
    pieces: list[str] = []
    position = 0
    for event in yaml.parse(text, Loader=yaml.CSafeLoader) if folders else ():
        start: Any = event.start_mark
        end: Any = event.end_mark
        context = folders.get(SourcePosition(start.line + 1, start.column + 1))
        if context and isinstance(event, yaml.ScalarEvent) and (digest := pack(*context)):
            pieces += [text[position : start.index], json.dumps(digest)]
            position = end.index
    return "".join(pieces) + text[position:]


def _iter_build_contexts(root: Tree | None) -> Iterator[tuple[Scalar, str, str]]:
    """Yield the places of the folders, each with the path or else the text of its Dockerfile."""
    allocations = _find_field(root, "allocations")
    for allocation in allocations.items.values() if isinstance(allocations, Mapping) else ():
        execution = _find_field(allocation, "execution")
        build = _find_field(execution, BUILD) or _find_field(_find_field(execution, "params"), BUILD)
        context = _find_field(build, CONTEXT) if isinstance(build, Mapping) else build
        if isinstance(context, Scalar) and context.value is not None and not is_digest(context.text):
            path = _find_field(build, "dockerfile")
            inline = _find_field(build, "dockerfile_inline")
            if inline:
                yield context, "", inline.text if isinstance(inline, Scalar) else ""
            else:
                yield context, path.text if isinstance(path, Scalar) else DOCKERFILE, ""


def _find_field(node: Tree | None, key: str) -> Tree | None:
    return node.items.get(key) if isinstance(node, Mapping) else None
