"""Read compose files into one tree: variables replaced, services extended, files merged, others included."""

from __future__ import annotations

import posixpath
from collections.abc import Callable, Sequence
from collections.abc import Mapping as Variables
from dataclasses import dataclass, field

from capabilities.rules.numbers import NUMBERS, Numbers
from deployments.ensemble import limits
from deployments.ensemble.problems import Mark, Problem, Report, join
from deployments.ensemble.text.load import load
from deployments.ensemble.text.tree import CHARACTERS_PER_UNIT, Mapping, Scalar, Tree, kind
from deployments.ensemble.text.tree import Sequence as Rows
from deployments.translate.notes import Notes, Part
from deployments.translate.project.interpolation import interpolated
from deployments.translate.project.merge import merged, settled
from deployments.translate.project.places import beside, relocate
from deployments.translate.project.variables import DOTENV, Named, variables_of

# Returns the content of a file beside the first compose file, or None if there is none. Of a file that is too large it
# returns enough for the reader to refuse it.
Contents = Callable[[str], bytes | None]
SECTIONS = ("services", "volumes", "networks", "configs", "secrets")


@dataclass(slots=True)
class Project:
    """Reads the files of one project. Errors go to `notes`, each with the name of its file."""

    notes: Notes
    contents: Contents
    numbers: Numbers = NUMBERS
    # Files that services extend, by name: several services may extend the same one.
    bases: dict[str, Mapping | None] = field(default_factory=dict)

    def model(
        self, files: Sequence[Named], variables: Variables[str, str], folder: str = "", depth: int = 0
    ) -> Mapping | None:
        """Return the files merged in this order, with what they include. `folder` is where relative paths begin."""
        found: Mapping | None = None
        for file in files:
            one = self._file(file, variables, folder)
            if one is None:
                return None
            found = one if found is None else merged(found, one, self.notes)
        if found is None:
            return None
        found = self._included(found, variables, folder, depth)
        whole = settled(found)
        assert isinstance(whole, Mapping)
        return whole

    def _file(self, file: Named, variables: Variables[str, str], folder: str) -> Mapping | None:
        root = self._tree(file, variables, folder)
        services = root.items.get("services") if root else None
        if root is not None and isinstance(services, Mapping):
            for name, service in list(services.items.items()):
                if isinstance(service, Mapping):
                    path = join("services", name)
                    services.items[name] = self._extended(service, path, services, variables, 0)
        return root

    def _tree(self, file: Named, variables: Variables[str, str], folder: str) -> Mapping | None:
        """Return the content of one file with its variables replaced."""
        name, content = file
        self.notes.count(limits.PROJECT_FILES, 1, "", Mark(0, 0, name))
        report = Report()
        root = load(content, report, numbers=self.numbers, literal=True)
        values = root.units if root else len(content) // CHARACTERS_PER_UNIT
        self.notes.count(limits.PROJECT_VALUES, values, "", Mark(1, 1, name))
        if root is not None and name:
            root = placed(root, name)
        for warning in report.warnings:
            self.notes.lost(
                warning.path, Mark(warning.line, warning.column, name), warning.message, warning.hint
            )
        if report.errors or not isinstance(root, Mapping):
            for error in report.errors or [_no_map(root)]:
                self.notes.refuse(error.path, Mark(error.line, error.column, name), error.message, error.hint)
            return None
        # Fragments under x-.. count only where an alias inserts them.
        plain = {key: item for key, item in root.items.items() if not key.startswith("x-")}
        tree = interpolated(Mapping(plain, root.mark, root.marks), "", variables, self.notes)
        assert isinstance(tree, Mapping)
        relocate(tree, folder)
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

    def _extended(
        self, service: Mapping, path: str, services: Mapping, variables: Variables[str, str], depth: int
    ) -> Mapping:
        """Return the service merged over the one that it extends."""
        node = service.items.get("extends")
        if node is None:
            return service
        at, mark = join(path, "extends"), service.mark_of("extends")
        kept = {key: item for key, item in service.items.items() if key != "extends"}
        rest = Mapping(kept, service.mark, service.marks)
        if depth >= limits.PROJECT_DEPTH.most:
            self.notes.refuse(
                at, mark, f"a circle, or {limits.PROJECT_DEPTH.exceeded}", "let one of them extend nothing"
            )
            return rest
        name, file = node.text if isinstance(node, Scalar) else "", ""
        if isinstance(node, Mapping):
            part = Part(self.notes, at, node)
            name, file = part.text("service"), part.text("file")
        if file:
            if file not in self.bases:
                other = self._other(file, at, mark)
                self.bases[file] = self._tree(other, variables, posixpath.dirname(file)) if other else None
            root = self.bases[file]
            section = root.items.get("services") if root else None
            if not isinstance(section, Mapping):
                if root:
                    self.notes.refuse(at, mark, f"{file[:80]} has no services", "name a compose file")
                return rest
            services = section
        base = services.items.get(name)
        if not isinstance(base, Mapping):
            self.notes.refuse(at, mark, f"no service {name[:60]!r} to extend", "name one that is there")
            return rest
        base = self._extended(base, join("services", name), services, variables, depth + 1)
        self.notes.repeat(base, at, mark)
        return merged(base, rest, self.notes, path)

    def _included(self, root: Mapping, variables: Variables[str, str], folder: str, depth: int) -> Mapping:
        """Return the tree together with all files that it includes. Its own members come first."""
        if "include" not in root.items:
            return root
        items = {key: item for key, item in root.items.items() if key != "include"}
        found = Mapping(items, root.mark, root.marks)
        for path, row in Part(self.notes, "", root).rows("include"):
            if depth >= limits.PROJECT_DEPTH.most:
                self.notes.refuse(
                    path, row.mark, f"a circle, or {limits.PROJECT_DEPTH.exceeded}", "let one include nothing"
                )
                return found
            other = self._include(path, row, variables, folder, depth)
            for section in SECTIONS if other else ():
                assert other is not None
                theirs, ours = other.items.get(section), found.items.get(section)
                if isinstance(theirs, Mapping):
                    both = merged(theirs, ours, self.notes, section) if isinstance(ours, Mapping) else theirs
                    found.items[section] = both
                    found.marks.setdefault(section, other.mark_of(section))
        return found

    def _include(
        self, path: str, row: Tree, variables: Variables[str, str], folder: str, depth: int
    ) -> Mapping | None:
        names, environment, inside = [row.text if isinstance(row, Scalar) else ""], [], ""
        if isinstance(row, Mapping):
            part = Part(self.notes, path, row)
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
        return self.model(read, known, inside, depth + 1)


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


def _no_map(root: Tree | None) -> Problem:
    mark = root.mark if root is not None else Mark(1, 1)
    said = "the file is empty" if root is None else f"a compose file is a map, not {kind(root)}"
    return Problem("", mark.line, mark.column, said, "write `services:` with a service under it")
