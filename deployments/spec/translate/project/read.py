"""Read compose files into one tree: variables replaced, services extended, files merged, others included."""

from __future__ import annotations

import posixpath
from collections.abc import Callable, Sequence
from collections.abc import Mapping as Variables
from dataclasses import dataclass, field

from capabilities.config.numbers import NUMBERS, Numbers
from deployments.spec.ensemble import limits
from deployments.spec.ensemble.problems import Mark, Problem, Report, join
from deployments.spec.ensemble.text.load import load_all
from deployments.spec.ensemble.text.tree import CHARACTERS_PER_UNIT, Mapping, Scalar, Tree, kind
from deployments.spec.ensemble.text.tree import Sequence as Rows
from deployments.spec.translate.notes import OWN, Notes, Section
from deployments.spec.translate.project.forms import as_written, in_one_form
from deployments.spec.translate.project.interpolation import interpolated
from deployments.spec.translate.project.merge import cleared, merged, settled
from deployments.spec.translate.project.name import Name, name_of
from deployments.spec.translate.project.places import beside, built_in, relocated
from deployments.spec.translate.project.shape import SECTIONS, SERVICE
from deployments.spec.translate.project.variables import DOTENV, Named, variables_of

# Returns the content of a file beside the first compose file, or None if there is none. Of a file that is too large it
# returns enough for the reader to refuse it.
Contents = Callable[[str], bytes | None]
_WITH_SERVICES = "write `services:` with a service under it"


@dataclass(frozen=True, slots=True)
class Model:
    """A project as one tree, with its name and the variables that its services see."""

    tree: Mapping
    name: Name
    variables: Variables[str, str]


@dataclass(frozen=True, slots=True)
class _Services:
    """The services that `extends` finds in a file. `tagged` is the file with its `!reset` and `!override`."""

    section: Mapping
    tagged: Mapping


@dataclass(slots=True)
class Project:
    """Reads the files of one project. Errors go to `notes`, each with the name of its file."""

    notes: Notes
    contents: Contents
    numbers: Numbers = NUMBERS
    # Makes plain compose of a document in a dialect.
    rewrite: Callable[[Mapping, Notes], Mapping] | None = None
    # Several services may extend the same file. An included file reads it with its own variables, which are kept so
    # that their id stays theirs.
    bases: dict[tuple[str, int], tuple[Variables[str, str], _Services | None]] = field(default_factory=dict)

    def model(self, files: Sequence[Named], variables: Variables[str, str], called: str = "") -> Model | None:
        """Return the files merged in this order, with what they include. `called` names a project without a name."""
        documents = self._documents(files)
        if documents is None:
            return None
        if self.rewrite:
            documents = [self.rewrite(document, self.notes) for document in documents]
        name = name_of(documents, variables, called)
        variables = name.added_to(variables)
        return Model(in_one_form(self._merged(documents, variables, "", 0)), name, variables)

    def _documents(self, files: Sequence[Named]) -> list[Mapping] | None:
        """Return the YAML documents of the files, or note why they cannot be read. Some files may be empty."""
        found: list[Mapping] = []
        for name, content in files:
            report = Report()
            roots = load_all(content, report, numbers=self.numbers)
            self.notes.count(limits.PROJECT_FILES, max(1, len(roots)), "", Mark(0, 0, name))
            values = sum(root.units for root in roots) or len(content) // CHARACTERS_PER_UNIT
            self.notes.count(limits.PROJECT_VALUES, values, "", Mark(1, 1, name))
            for warning in report.warnings:
                mark = Mark(warning.line, warning.column, name)
                self.notes.lost(warning.path, mark, warning.message, warning.hint)
            errors = report.errors or [_no_map(root) for root in roots if not isinstance(root, Mapping)]
            for error in errors:
                self.notes.refuse(error.path, Mark(error.line, error.column, name), error.message, error.hint)
            if errors:
                return None
            roots = [placed(root, name) for root in roots] if name else roots
            found += [root for root in roots if isinstance(root, Mapping)]
        if not found and not files[0][0]:
            self.notes.refuse("", Mark(1, 1), "the file is empty", _WITH_SERVICES)
            return None
        return found

    def _merged(
        self, documents: list[Mapping], variables: Variables[str, str], folder: str, depth: int
    ) -> Mapping:
        """Return the documents as one. `folder` is where relative paths begin.

        A document is completed by what it includes and extends before it is merged over the earlier ones. Its tags
        count in each of these steps.
        """
        found = Mapping({}, Mark(1, 1))
        for document in documents:
            tagged = self._filled(document, variables)
            own = self._included(relocated(settled(tagged), folder), tagged, variables, folder, depth)
            if isinstance(section := own.items.get("services"), Mapping):
                services = _Services(section, tagged)
                whole = {name: self._extended(name, services, variables, 0) for name in section.items}
                own.items["services"] = Mapping(whole, section.mark, section.marks)
            found = merged(cleared(found, tagged, self.notes), own, self.notes)
        return found

    def _filled(self, root: Mapping, variables: Variables[str, str]) -> Mapping:
        """Return a document with its variables replaced."""
        # Fragments under x-.. count only where an alias inserts them.
        plain = {key: item for key, item in root.items.items() if key == OWN or not key.startswith("x-")}
        written = as_written(Mapping(plain, root.mark, root.marks), self.notes)
        tree = interpolated(written, "", variables, self.notes)
        assert isinstance(tree, Mapping)
        return tree

    def _other(self, name: str, path: str, mark: Mark) -> Named | None:
        """Return another file of the project, or note at `mark` why there is none."""
        content = self.contents(name)
        if content is None:
            self.notes.refuse(
                path, mark, f"the file {name[:80]} cannot be read", "put it where the compose file says"
            )
            return None
        self.notes.count(limits.PROJECT_VALUES, len(content) // CHARACTERS_PER_UNIT, path, mark)
        return name, content

    def _extended(self, name: str, services: _Services, variables: Variables[str, str], depth: int) -> Tree:
        """Return a service merged over the one that it extends."""
        service, path = services.section.items[name], join("services", name)
        if not isinstance(service, Mapping) or (node := service.items.get("extends")) is None:
            return service
        at, mark = join(path, "extends"), service.mark_of("extends")
        kept = {key: item for key, item in service.items.items() if key != "extends"}
        rest = Mapping(kept, service.mark, service.marks)
        if depth >= limits.PROJECT_DEPTH.most:
            self.notes.refuse(
                at, mark, f"a circle, or {limits.PROJECT_DEPTH.exceeded}", "let one of them extend nothing"
            )
            return rest
        other, file = node.text if isinstance(node, Scalar) else "", ""
        if isinstance(node, Mapping):
            part = Section(self.notes, at, node)
            other, file = part.text("service"), part.text("file")
            part.rest(known=frozenset({"service", "file"}))
        there = self._base(file, variables, at, mark) if file else services
        if there is None:
            return rest
        if other not in there.section.items:
            self.notes.refuse(at, mark, f"no service {other[:60]!r} to extend", "name one that is there")
            return rest
        base = self._extended(other, there, variables, depth + 1)
        if not isinstance(base, Mapping):
            return rest
        self.notes.repeat(base, at, mark)
        section = services.tagged.items.get("services")
        tagged = section.items.get(name) if isinstance(section, Mapping) else None
        return merged(cleared(base, tagged, self.notes, path, SERVICE), rest, self.notes, path, SERVICE)

    def _base(self, file: str, variables: Variables[str, str], path: str, mark: Mark) -> _Services | None:
        """Return the services of a file that `extends` names, or note at `mark` why there are none."""
        key = (file, id(variables))
        if key not in self.bases:
            self.bases[key] = variables, self._read_base(file, variables, path, mark)
        return self.bases[key][1]

    def _read_base(
        self, file: str, variables: Variables[str, str], path: str, mark: Mark
    ) -> _Services | None:
        other = self._other(file, path, mark)
        documents = self._documents([other]) if other else None
        if documents is None:
            return None
        found = tagged = Mapping({}, mark)
        for document in documents:
            tagged = self._filled(document, variables)
            own = relocated(settled(tagged), posixpath.dirname(file))
            found = merged(cleared(found, tagged, self.notes), own, self.notes)
        if isinstance(section := found.items.get("services"), Mapping):
            return _Services(section, tagged)
        self.notes.refuse(path, mark, f"{file[:80]} has no services", "name a compose file")
        return None

    def _included(
        self, root: Mapping, tagged: Mapping, variables: Variables[str, str], folder: str, depth: int
    ) -> Mapping:
        """Return a document merged over all files that it includes."""
        items = {key: item for key, item in root.items.items() if key != "include"}
        found = Mapping(items, root.mark, root.marks)
        for path, row in Section(self.notes, "", root).rows("include"):
            if depth >= limits.PROJECT_DEPTH.most:
                self.notes.refuse(
                    path, row.mark, f"a circle, or {limits.PROJECT_DEPTH.exceeded}", "let one include nothing"
                )
                return found
            if (other := self._include(path, row, variables, folder, depth)) is not None:
                theirs = {key: item for key, item in other.items.items() if key in SECTIONS}
                base = cleared(Mapping(theirs, other.mark, other.marks), tagged, self.notes)
                found = merged(base, found, self.notes)
        return found

    def _include(
        self, path: str, row: Tree, variables: Variables[str, str], folder: str, depth: int
    ) -> Mapping | None:
        names, environment, inside = [row.text if isinstance(row, Scalar) else ""], [], ""
        if isinstance(row, Mapping):
            part = Section(self.notes, path, row)
            names = part.texts("path")
            environment = part.texts("env_file")
            inside = part.text("project_directory")
            part.rest()
        if not names or not names[0]:
            self.notes.refuse(
                path, row.mark, "an entry of `include` names no file", "such as `- ../db/compose.yaml`"
            )
            return None
        there = [beside(folder, name) for name in names]
        inside = beside(folder, inside) if inside else posixpath.dirname(there[0])
        files = [self._other(name, path, row.mark) for name in there]
        given = [
            self._other(beside(folder, name), path, row.mark) for name in environment if name != "/dev/null"
        ]
        if not environment and (content := self.contents(posixpath.join(inside, DOTENV))) is not None:
            given = [(posixpath.join(inside, DOTENV), content)]
        read = [file for file in files if file]
        if len(read) < len(files) or None in given:
            return None
        known = variables_of([file for file in given if file], variables, self.notes)
        documents = self._documents(read)
        return (
            None if documents is None else built_in(self._merged(documents, known, inside, depth + 1), inside)
        )


def placed(node: Tree, file: str) -> Tree:
    """Return the tree with the name of its file at every place. Nodes that aliases share stay shared."""
    done: dict[int, Tree] = {}

    def one(node: Tree) -> Tree:
        if (known := done.get(id(node))) is not None:
            return known
        mark = Mark(node.mark.line, node.mark.column, file)
        found: Tree
        if isinstance(node, Mapping):
            marks = {key: Mark(at.line, at.column, file) for key, at in node.marks.items()}
            items = {key: one(item) for key, item in node.items.items()}
            found = Mapping(items, mark, marks, node.units, node.depth, node.tag)
        elif isinstance(node, Rows):
            found = Rows([one(item) for item in node.items], mark, node.units, node.depth, node.tag)
        else:
            found = Scalar(node.text, node.value, mark, node.units, node.depth, node.tag)
        done[id(node)] = found
        return found

    return one(node)


def _no_map(root: Tree) -> Problem:
    return Problem(
        "", root.mark.line, root.mark.column, f"a compose file is a map, not {kind(root)}", _WITH_SERVICES
    )
