"""Translate a compose file: read its services, group them, write the ensemble, and parse it to prove it valid."""

from __future__ import annotations

from collections.abc import Mapping as Variables
from collections.abc import Sequence
from dataclasses import dataclass, field
from difflib import get_close_matches
from itertools import accumulate
from typing import Protocol

from capabilities.config.numbers import NUMBERS, Numbers
from capabilities.rules.product import DMS
from deployments.spec.ensemble.model import EXTERNAL_VOLUMES, NETWORK_VOLUMES
from deployments.spec.ensemble.parse import parse
from deployments.spec.ensemble.problems import MAX_PROBLEMS, Mark, Problem, Report, TooMuch, join
from deployments.spec.ensemble.text.load import load_all
from deployments.spec.ensemble.text.tree import Mapping, Scalar, Tree, kind
from deployments.spec.translate import members
from deployments.spec.translate.assemble import Assembly, assemble
from deployments.spec.translate.build import share_builds
from deployments.spec.translate.emit import header, least_bytes, lines
from deployments.spec.translate.grouping import places_of, read_whole
from deployments.spec.translate.network.container_names import add_container_names
from deployments.spec.translate.network.joined import Networks, join_networks
from deployments.spec.translate.notes import (
    LEFT_OUT,
    OWN,
    Files,
    Folders,
    Notes,
    Section,
    Translation,
    no_files,
    no_folders,
)
from deployments.spec.translate.project.read import Contents, Model, Project
from deployments.spec.translate.project.unread import list_unread
from deployments.spec.translate.project.variables import DOTENV, Named, variables_of
from deployments.spec.translate.service import Service, read_service
from deployments.spec.translate.starting.order import implied, needed
from deployments.spec.translate.storage.files import Beside, Carried
from deployments.spec.translate.storage.mounts import Sources, own_prefix, survey, with_volumes_from

HEAD = "# Translated from a compose file"
# Every service is alone in a profile that has this before its name. No profile of a file can have a colon.
OF_SERVICE = "service:"


class Dialect(Protocol):
    """A reader of files that say more than compose does. `metadata` is added to that of the ensemble."""

    metadata: dict[str, str]

    def document(self, root: Mapping, notes: Notes) -> Mapping:
        """Return a document as plain compose. Its variables are not replaced yet."""

    def adjust(self, service: Service, notes: Notes) -> None:
        """Change a service that has been read."""


def services_of(source: str | bytes) -> list[str] | None:
    """Return the names of a compose file's services; None for other text. An ensemble has allocations."""
    roots = [root for root in load_all(source, Report()) if isinstance(root, Mapping)]
    keys = {key for root in roots for key in root.items}
    if {"allocations", "nodes"} & keys:
        return None
    if sections := [one for root in roots if isinstance(one := root.items.get("services"), Mapping)]:
        return sorted({name for section in sections for name in section.items})
    # A misspelt `services`, only `include`, or the services at the root, as in the first version of the format.
    meant = get_close_matches("services", keys, n=1, cutoff=0.75) or "include" in keys
    return [] if meant or any(map(_first_version, roots)) else None


def _first_version(root: Mapping) -> bool:
    """Return whether the services are at the root, without `services`."""
    return any(
        isinstance(one, Mapping) and {"image", "build"} & one.items.keys() for one in root.items.values()
    )


def translate(
    source: str | bytes,
    *,
    more: Sequence[Named] = (),
    project: str = "",
    environ: Variables[str, str] | None = None,
    dotenv: Sequence[Named] | None = None,
    files: Files = no_files,
    contents: Contents | None = None,
    folders: Folders = no_folders,
    beside: Beside | None = None,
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
    notes = Notes()
    contents = contents or _contents(files)
    if dotenv is None:
        found = contents(DOTENV)
        dotenv = [] if found is None else [(DOTENV, found)]
    try:
        variables = variables_of(dotenv, environ or {}, notes)
        reader = Project(notes, contents, numbers, dialect.document if dialect else None)
        model = reader.model([("", source), *more], variables, project)
        if model is None or notes.errors:
            return _refused(notes, notes.errors)
        carried = Carried(notes, files, folders, beside)
        return _translated(model, notes, carried, contents, profiles, numbers, dialect)
    except TooMuch as fault:
        return _refused(Notes(), [*notes.errors[:MAX_PROBLEMS], fault.problem])


@dataclass(frozen=True, slots=True)
class Outline:
    """The name of a project, and its services of all profiles. `unchosen` are those of other profiles.

    `tree` has all that the files say, merged and with the values of their variables.
    """

    name: str
    services: tuple[str, ...]
    unchosen: frozenset[str] = frozenset()
    tree: Mapping | None = field(default=None, compare=False)


def outline(
    files: Sequence[Named],
    *,
    project: str,
    variables: Variables[str, str],
    contents: Contents,
    profiles: frozenset[str] = frozenset(),
) -> Outline | None:
    """Return the outline of compose files, or None if they cannot be read. Faults within a service do not matter."""
    notes = Notes()
    try:
        model = Project(notes, contents).model(files, variables, project)
    except TooMuch:
        return None
    if model is None:
        return None
    services = model.tree.items.get("services")
    named = services.items if isinstance(services, Mapping) else {}
    whole = {name: node for name, node in named.items() if isinstance(node, Mapping)}
    return Outline(
        model.name.plain, tuple(named), frozenset(whole.keys() - _wanted(whole, profiles)), model.tree
    )


def _translated(
    model: Model,
    notes: Notes,
    carried: Carried,
    contents: Contents,
    profiles: frozenset[str],
    numbers: Numbers,
    dialect: Dialect | None,
) -> Translation:
    top, variables, plain = Section(notes, "", model.tree), model.variables, model.name.plain
    sources = Sources(notes, plain, own_prefix(model.name.written, plain))
    sources.read(top)
    carried.read(top, variables)
    whole = read_whole(top)
    services = _services(
        top, sources, carried, contents, variables, profiles, spread=whole.spread, dialect=dialect
    )
    top.rest(known=members.ROOT)
    for section in ("volumes", "networks", "configs", "secrets"):
        if (node := top.take(section)) is not None:
            list_unread(node, section, notes)
    if notes.errors:
        return _refused(notes, notes.errors)
    add_container_names(services, plain, notes)
    made = assemble(services, sources.project, notes, (numbers.port_own_from, numbers.port_range_to))
    if notes.errors:
        return _refused(notes, notes.errors)
    if whole.spread:
        made.tree["spread_evenly"] = True
    if whole.contracts:
        made.tree["contracts"] = whole.contracts
    if whole.egress:
        made.tree["egress"] = whole.egress
    made.tree |= whole.timing
    made.places |= {key: (f"{OWN}.{key}", top.mark(OWN)) for key in whole.timing}
    if sources.external:
        made.tree.setdefault("metadata", {})[EXTERNAL_VOLUMES] = " ".join(sources.external)
    if sources.network_shares:
        made.tree.setdefault("metadata", {})[NETWORK_VOLUMES] = " ".join(sources.network_shares)
    if dialect:
        made.tree.setdefault("metadata", {}).update(dialect.metadata)
    return _proved(made, notes)


def _contents(files: Files) -> Contents:
    def read(name: str) -> bytes | None:
        text = files(name)
        return None if text is None else text.encode("utf-8", "surrogatepass")

    return read


def _proved(found: Assembly, notes: Notes) -> Translation:
    text = "\n".join([*_head(notes), *lines(found.tree)]) + "\n"
    if len(text.encode(errors="replace")) > NUMBERS.ensemble_max_bytes:
        raise _too_large("services", Mark(1, 1))
    parsed = parse(text)
    if parsed.ensemble is None:
        return _refused(notes, [_traced(error, found) for error in parsed.errors])
    return Translation(text, parsed.ensemble, (), _ordered(notes.not_carried), tuple(notes.assumed))


def _too_large(path: str, mark: Mark) -> TooMuch:
    said = f"the ensemble of this project is larger than {NUMBERS.ensemble_max_bytes >> 10} KiB"
    hint = "each copy repeats the variables and files of its service: mount long texts as files, or split the project"
    return TooMuch(Problem(path, mark.line, mark.column, said, hint, mark.file))


def _ordered(problems: list[Problem]) -> tuple[Problem, ...]:
    return tuple(sorted(problems, key=lambda problem: (problem.file, problem.line, problem.column)))


def _head(notes: Notes) -> list[str]:
    return [
        f"{HEAD} by {DMS} translate.",
        "#",
        *header("Not carried over, or not as it was written:", _ordered(notes.not_carried)),
        *header("Assumed, because the file does not say it:", notes.assumed),
    ]


def _traced(error: Problem, found: Assembly) -> Problem:
    """Return an error in the ensemble as an error at the service in the compose file that caused it."""
    path, mark = "services", Mark(1, 1)
    for prefix, place in found.places.items():
        if error.path == prefix or error.path.startswith((f"{prefix}.", f"{prefix}[")):
            path, mark = place
    return Problem(path, mark.line, mark.column, f"{error.path}: {error.message}", error.hint, mark.file)


def _refused(notes: Notes, errors: list[Problem]) -> Translation:
    return Translation(None, None, _ordered(errors), tuple(notes.not_carried), tuple(notes.assumed))


def _services(
    top: Section,
    sources: Sources,
    carried: Carried,
    contents: Contents,
    variables: Variables[str, str],
    profiles: frozenset[str],
    *,
    spread: bool,
    dialect: Dialect | None,
) -> list[Service]:
    notes = top.notes
    section = top.take("services")
    if not isinstance(section, Mapping) or not section.items:
        mark = top.mark("services")
        hint = "write `services: {web: {image: ..}}`"
        if _first_version(top.node):
            hint = "write `services:` in the first line, and indent everything below it"
        top.rest(known=members.ROOT)
        notes.refuse("services", Mark(max(1, mark.line), max(1, mark.column)), "there are no services", hint)
        return []
    whole: dict[str, Mapping] = {}
    for name, node in section.items.items():
        path = join("services", name)
        if not isinstance(node, Mapping):
            notes.refuse(path, section.mark_of(name), f"a service is a map, not {kind(node)}")
            continue
        whole[name] = node
    wanted = _wanted(whole, profiles)
    before = {name: implied(node, wanted) for name, node in whole.items()}
    whole = {
        name: with_volumes_from(node, join("services", name), whole, notes) for name, node in whole.items()
    }
    networks = Networks(top, whole)
    placed = places_of(whole, sources, carried, spread=spread)
    machines = {name: join("services", name) if one.spread else one.node for name, one in placed.items()}
    survey(whole, wanted, machines, sources, carried)
    found, size = [], 0
    for name, node in whole.items():
        path, mark = join("services", name), section.mark_of(name)
        if name not in wanted:
            notes.lost(path, mark, "its profile is not chosen: the service is left out", LEFT_OUT)
            continue
        part = Section(notes, path, node)
        places = networks.read(part)
        service = read_service(name, part, sources, carried, contents, variables)
        service.mark, service.depends_on = mark, before[name] | service.depends_on
        service.place = placed[name]
        join_networks(part, service, places)
        list_unread(node, path, notes)
        if dialect:
            dialect.adjust(service, notes)
        repeated = [service.execution, service.volumes, service.health, service.aliases, service.sizing.gpus]
        size += max(1, service.replicas) * least_bytes(repeated)
        if size > NUMBERS.ensemble_max_bytes:
            raise _too_large(path, mark)
        if service.replicas == 0:
            notes.lost(path, mark, "0 copies are asked for: the service is left out")
        found.append(service)
    share_builds(service.execution for service in found)
    # Services that name a built image now repeat its build.
    sizes = accumulate(service.replicas * least_bytes(service.execution) for service in found)
    if any(size > NUMBERS.ensemble_max_bytes for size in sizes):
        raise _too_large("services", top.mark("services"))
    if not any(service.replicas for service in found) and not notes.errors:
        notes.refuse(
            "services", top.mark("services"), "every service is left out", "choose a profile with --profile"
        )
    return found


def _wanted(services: dict[str, Mapping], profiles: frozenset[str]) -> set[str]:
    """Return the services without a profile or with a chosen one, and all services that they need."""
    waiting = [
        name
        for name, node in services.items()
        if not (own := _texts(node.items.get("profiles")))
        or not profiles.isdisjoint((*own, "*", f"{OF_SERVICE}{name}"))
    ]
    found: set[str] = set()
    while waiting:
        name = waiting.pop()
        if name in found or name not in services:
            continue
        found.add(name)
        waiting += needed(services[name], services)
    return found


def _texts(node: Tree | None) -> set[str]:
    if isinstance(node, Mapping):
        return set(node.items)
    if isinstance(node, Scalar):
        return {node.text} if node.value is not None else set()
    return {item.text for item in node.items if isinstance(item, Scalar)} if node is not None else set()
