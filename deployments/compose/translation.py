"""Translate a compose file: read its services, group them, write the ensemble, and parse it to prove it valid."""

from collections.abc import Mapping as Variables
from collections.abc import Sequence
from dataclasses import dataclass, field
from difflib import get_close_matches
from itertools import accumulate
from typing import Protocol

from capabilities.config.numbers import NUMBERS, Numbers
from capabilities.rules.legacy_text import COMPOSE_HEADER
from capabilities.rules.product import DMS
from deployments.compose import compose_fields
from deployments.compose.assembly import Assembly, assemble_ensemble
from deployments.compose.build import share_builds
from deployments.compose.container_names import add_container_names
from deployments.compose.grouping import assign_services_to_nodes, read_project_extension
from deployments.compose.network_attachments import ProjectNetworks, join_networks
from deployments.compose.notes import (
    EXTENSION_KEY,
    ComposeSection,
    FolderLister,
    TextFileReader,
    Translation,
    TranslationNotes,
    no_files,
    no_folders,
)
from deployments.compose.project.reader import BytesFileReader, ComposeProject, ProjectReader
from deployments.compose.project.unread_fields import report_unread_tree
from deployments.compose.project.variables import DOTENV, NamedFile, load_project_variables
from deployments.compose.service import ComposeService, read_service
from deployments.compose.start_order import list_required_services, read_implied_dependencies
from deployments.compose.storage.files import LocalFiles, ProjectFolder
from deployments.compose.storage.mounts import (
    VolumeSources,
    derive_volume_prefix,
    expand_volumes_from,
    scan_writable_folders,
)
from deployments.compose.yaml_writer import (
    estimate_min_yaml_bytes,
    format_comment_block,
    format_yaml_lines,
)
from deployments.ensemble.model import EXTERNAL_VOLUMES, NETWORK_VOLUMES
from deployments.ensemble.parse import parse_ensemble
from deployments.ensemble.problems import (
    MAX_PROBLEMS,
    ParserLimitError,
    Problem,
    ProblemReport,
    SourcePosition,
    join_field_path,
)
from deployments.ensemble.text.loader import load_yaml_documents
from deployments.ensemble.text.tree import Mapping, Scalar, Tree, describe_node_type

# Every service is alone in a profile that has this before its name. No profile of a file can have a colon.
SERVICE_PROFILE_PREFIX = "service:"


class Dialect(Protocol):
    """A reader of files that say more than compose does. `metadata` is added to that of the ensemble."""

    metadata: dict[str, str]

    def document(self, root: Mapping, notes: TranslationNotes) -> Mapping:
        """Return a document as plain compose. Its variables are not replaced yet."""

    def adjust(self, service: ComposeService, notes: TranslationNotes) -> None:
        """Change a service that has been read."""

    def resize_services(self, services: Sequence[ComposeService]) -> None:
        """Change what the services reserve, after all have been read."""


def find_compose_service_names(source: str | bytes) -> list[str] | None:
    """Return the names of a compose file's services; None for other text. An ensemble has allocations."""
    roots = [root for root in load_yaml_documents(source, ProblemReport()) if isinstance(root, Mapping)]
    keys = {key for root in roots for key in root.items}
    if {"allocations", "nodes"} & keys:
        return None
    if sections := [
        services_node for root in roots if isinstance(services_node := root.items.get("services"), Mapping)
    ]:
        return sorted({name for section in sections for name in section.items})
    # A misspelt `services`, only `include`, or the services at the root, as in the first version of the format.
    looks_like_compose = get_close_matches("services", keys, n=1, cutoff=0.75) or "include" in keys
    return [] if looks_like_compose or any(map(_is_version_1_format, roots)) else None


def _is_version_1_format(root: Mapping) -> bool:
    """Return whether the services are at the root, without `services`."""
    return any(
        isinstance(node, Mapping) and {"image", "build"} & node.items.keys() for node in root.items.values()
    )


def translate_compose(
    source: str | bytes,
    *,
    more: Sequence[NamedFile] = (),
    project: str = "",
    environ: Variables[str, str] | None = None,
    dotenv: Sequence[NamedFile] | None = None,
    files: TextFileReader = no_files,
    contents: BytesFileReader | None = None,
    folders: FolderLister = no_folders,
    beside: ProjectFolder | None = None,
    profiles: frozenset[str] = frozenset(),
    numbers: Numbers = NUMBERS,
    dialect: Dialect | None = None,
) -> Translation:
    """Return the ensemble of a compose file, or all reasons why there is none. No text makes it raise an exception.

    `more` has the names and contents of further compose files, which are merged over the first. `files`, `contents` and
    `folders` read what lies beside the compose file, and `beside` packs what is no short text. `environ` has the
    caller's variables, which override those in `dotenv`, by default the file `.env`. `project` is the name of a project
    that has none.
    """
    notes = TranslationNotes()
    contents = contents or _make_bytes_reader(files)
    if dotenv is None:
        dotenv_content = contents(DOTENV)
        dotenv = [] if dotenv_content is None else [(DOTENV, dotenv_content)]
    try:
        variables = load_project_variables(dotenv, environ or {}, notes)
        reader = ProjectReader(notes, contents, numbers, dialect.document if dialect else None)
        model = reader.read_project([("", source), *more], variables, project)
        if model is None or notes.errors:
            return _build_failed_translation(notes, notes.errors)
        local_files = LocalFiles(notes, files, folders, beside)
        return _translate_project(model, notes, local_files, contents, profiles, numbers, dialect)
    except ParserLimitError as error:
        return _build_failed_translation(TranslationNotes(), [*notes.errors[:MAX_PROBLEMS], error.problem])


@dataclass(frozen=True, slots=True)
class ProjectOutline:
    """The name of a project, and its services of all profiles. `unchosen` are those of other profiles.

    `tree` has all that the files say, merged and with the values of their variables.
    """

    name: str
    services: tuple[str, ...]
    unchosen: frozenset[str] = frozenset()
    tree: Mapping | None = field(default=None, compare=False)


def read_project_outline(
    files: Sequence[NamedFile],
    *,
    project: str,
    variables: Variables[str, str],
    contents: BytesFileReader,
    profiles: frozenset[str] = frozenset(),
) -> ProjectOutline | None:
    """Return the outline of compose files, or None if they cannot be read. Faults within a service do not matter."""
    notes = TranslationNotes()
    try:
        model = ProjectReader(notes, contents).read_project(files, variables, project)
    except ParserLimitError:
        return None
    if model is None:
        return None
    services = model.tree.items.get("services")
    named = services.items if isinstance(services, Mapping) else {}
    service_nodes = {name: node for name, node in named.items() if isinstance(node, Mapping)}
    return ProjectOutline(
        model.name.normalized,
        tuple(named),
        frozenset(service_nodes.keys() - _select_active_services(service_nodes, profiles)),
        model.tree,
    )


def _translate_project(
    model: ComposeProject,
    notes: TranslationNotes,
    local_files: LocalFiles,
    contents: BytesFileReader,
    profiles: frozenset[str],
    numbers: Numbers,
    dialect: Dialect | None,
) -> Translation:
    top, variables, plain = ComposeSection(notes, "", model.tree), model.variables, model.name.normalized
    sources = VolumeSources(notes, plain, derive_volume_prefix(model.name.written, plain))
    sources.read_root_volumes(top)
    local_files.read_configs_and_secrets(top, variables)
    project_options = read_project_extension(top)
    services = _read_services(
        top,
        sources,
        local_files,
        contents,
        variables,
        profiles,
        spread=project_options.spread,
        dialect=dialect,
    )
    top.report_unread_fields(known_fields=compose_fields.ROOT)
    for section in ("volumes", "networks", "configs", "secrets"):
        if (node := top.take(section)) is not None:
            report_unread_tree(node, section, notes)
    if notes.errors:
        return _build_failed_translation(notes, notes.errors)
    add_container_names(services, plain, notes)
    assembly = assemble_ensemble(
        services, sources.project, notes, (numbers.port_own_from, numbers.port_range_to)
    )
    if notes.errors:
        return _build_failed_translation(notes, notes.errors)
    if project_options.spread:
        assembly.tree["spread_evenly"] = True
    if project_options.contracts:
        assembly.tree["contracts"] = project_options.contracts
    if project_options.egress:
        assembly.tree["egress"] = project_options.egress
    assembly.tree |= project_options.timing
    assembly.places |= {
        key: (f"{EXTENSION_KEY}.{key}", top.locate_key(EXTENSION_KEY)) for key in project_options.timing
    }
    if sources.external:
        assembly.tree.setdefault("metadata", {})[EXTERNAL_VOLUMES] = " ".join(sources.external)
    if sources.network_shares:
        assembly.tree.setdefault("metadata", {})[NETWORK_VOLUMES] = " ".join(sources.network_shares)
    if dialect:
        assembly.tree.setdefault("metadata", {}).update(dialect.metadata)
    return _emit_and_verify(assembly, notes)


def _make_bytes_reader(files: TextFileReader) -> BytesFileReader:
    def read(name: str) -> bytes | None:
        text = files(name)
        return None if text is None else text.encode("utf-8", "surrogatepass")

    return read


def _emit_and_verify(assembly: Assembly, notes: TranslationNotes) -> Translation:
    text = "\n".join([*_format_header(notes), *format_yaml_lines(assembly.tree)]) + "\n"
    if len(text.encode(errors="replace")) > NUMBERS.ensemble_max_bytes:
        raise _build_size_error("services", SourcePosition(1, 1))
    parsed = parse_ensemble(text)
    if parsed.ensemble is None:
        return _build_failed_translation(
            notes, [_trace_to_compose(error, assembly) for error in parsed.errors]
        )
    return Translation(text, parsed.ensemble, (), _sort_problems(notes.not_carried), tuple(notes.assumed))


def _build_size_error(path: str, mark: SourcePosition) -> ParserLimitError:
    message = f"the ensemble of this project is larger than {NUMBERS.ensemble_max_bytes >> 10} KiB"
    hint = (
        "each replica repeats the variables and files of its service: "
        "mount long texts as files, or split the project"
    )
    return ParserLimitError(Problem(path, mark.line, mark.column, message, hint, mark.file))


def _sort_problems(problems: list[Problem]) -> tuple[Problem, ...]:
    return tuple(sorted(problems, key=lambda problem: (problem.file, problem.line, problem.column)))


def _format_header(notes: TranslationNotes) -> list[str]:
    return [
        f"{COMPOSE_HEADER} by {DMS} deployments translate.",
        "#",
        *format_comment_block(
            "Not carried over, or not as it was written:", _sort_problems(notes.not_carried)
        ),
        *format_comment_block("Assumed, because the file does not say it:", notes.assumed),
    ]


def _trace_to_compose(error: Problem, assembly: Assembly) -> Problem:
    """Return an error in the ensemble as an error at the service in the compose file that caused it."""
    path, mark = "services", SourcePosition(1, 1)
    for prefix, place in assembly.places.items():
        if error.path == prefix or error.path.startswith((f"{prefix}.", f"{prefix}[")):
            path, mark = place
    return Problem(path, mark.line, mark.column, f"{error.path}: {error.message}", error.hint, mark.file)


def _build_failed_translation(notes: TranslationNotes, errors: list[Problem]) -> Translation:
    return Translation(None, None, _sort_problems(errors), tuple(notes.not_carried), tuple(notes.assumed))


def _read_services(
    top: ComposeSection,
    sources: VolumeSources,
    local_files: LocalFiles,
    contents: BytesFileReader,
    variables: Variables[str, str],
    profiles: frozenset[str],
    *,
    spread: bool,
    dialect: Dialect | None,
) -> list[ComposeService]:
    notes = top.notes
    section = top.take("services")
    if not isinstance(section, Mapping) or not section.items:
        mark = top.locate_key("services")
        hint = "write `services: {web: {image: ..}}`"
        if _is_version_1_format(top.node):
            hint = "write `services:` in the first line, and indent everything below it"
        top.report_unread_fields(known_fields=compose_fields.ROOT)
        notes.record_error(
            "services", SourcePosition(max(1, mark.line), max(1, mark.column)), "there are no services", hint
        )
        return []
    service_nodes: dict[str, Mapping] = {}
    for name, node in section.items.items():
        path = join_field_path("services", name)
        if not isinstance(node, Mapping):
            notes.record_error(
                path, section.locate_key(name), f"a service is a map, not {describe_node_type(node)}"
            )
            continue
        service_nodes[name] = node
    wanted = _select_active_services(service_nodes, profiles)
    before = {name: read_implied_dependencies(node, wanted) for name, node in service_nodes.items()}
    service_nodes = {
        name: expand_volumes_from(node, join_field_path("services", name), service_nodes, notes)
        for name, node in service_nodes.items()
    }
    networks = ProjectNetworks(top, service_nodes)
    placed = assign_services_to_nodes(service_nodes, sources, local_files, spread=spread)
    machines = {
        name: join_field_path("services", name) if placement.spread else placement.node
        for name, placement in placed.items()
    }
    scan_writable_folders(service_nodes, wanted, machines, sources, local_files)
    services, size = [], 0
    for name, node in service_nodes.items():
        path, mark = join_field_path("services", name), section.locate_key(name)
        if name not in wanted:
            notes.record_difference(
                path,
                mark,
                "its profile is not chosen: the service is left out",
                "--profile NAME takes it in",
                inactive_profile=True,
            )
            continue
        part = ComposeSection(notes, path, node)
        places = networks.read_attachments(part)
        service = read_service(name, part, sources, local_files, contents, variables)
        service.mark, service.depends_on = mark, before[name] | service.depends_on
        service.place = placed[name]
        join_networks(part, service, places)
        report_unread_tree(node, path, notes)
        if dialect:
            dialect.adjust(service, notes)
        repeated = [service.execution, service.volumes, service.health, service.aliases, service.sizing.gpus]
        size += max(1, service.replicas) * estimate_min_yaml_bytes(repeated)
        if size > NUMBERS.ensemble_max_bytes:
            raise _build_size_error(path, mark)
        if service.replicas == 0:
            notes.record_difference(path, mark, "0 replicas are asked for: the service is left out")
        services.append(service)
    if dialect:
        dialect.resize_services(services)
    share_builds(service.execution for service in services)
    # Services that name a built image now repeat its build.
    sizes = accumulate(service.replicas * estimate_min_yaml_bytes(service.execution) for service in services)
    if any(size > NUMBERS.ensemble_max_bytes for size in sizes):
        raise _build_size_error("services", top.locate_key("services"))
    if not any(service.replicas for service in services) and not notes.errors:
        notes.record_error(
            "services",
            top.locate_key("services"),
            "every service is left out",
            "choose a profile with --profile",
        )
    return services


def _select_active_services(services: dict[str, Mapping], profiles: frozenset[str]) -> set[str]:
    """Return the services without a profile or with a chosen one, and all services that they need."""
    waiting = [
        name
        for name, node in services.items()
        if not (own := _collect_texts(node.items.get("profiles")))
        or not profiles.isdisjoint((*own, "*", f"{SERVICE_PROFILE_PREFIX}{name}"))
    ]
    active: set[str] = set()
    while waiting:
        name = waiting.pop()
        if name in active or name not in services:
            continue
        active.add(name)
        waiting += list_required_services(services[name], services)
    return active


def _collect_texts(node: Tree | None) -> set[str]:
    if isinstance(node, Mapping):
        return set(node.items)
    if isinstance(node, Scalar):
        return {node.text} if node.value is not None else set()
    return {item.text for item in node.items if isinstance(item, Scalar)} if node is not None else set()
