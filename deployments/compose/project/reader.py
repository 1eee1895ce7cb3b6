"""Read compose files into one tree: variables replaced, services extended, files merged, others included."""

import posixpath
from collections.abc import Callable, Sequence
from collections.abc import Mapping as Variables
from dataclasses import dataclass, field

from capabilities.config.numbers import NUMBERS, Numbers
from deployments.compose.notes import EXTENSION_KEY, ComposeSection, TranslationNotes
from deployments.compose.project.interpolation import interpolate_tree
from deployments.compose.project.merge import drop_reset_fields, merge_compose_maps, strip_merge_tags
from deployments.compose.project.normalization import (
    normalize_pair_values,
    normalize_project,
    rebase_path,
    rebase_project_paths,
    set_default_build_contexts,
)
from deployments.compose.project.path_patterns import SECTIONS, SERVICE
from deployments.compose.project.variables import (
    DOTENV,
    NamedFile,
    ProjectName,
    load_project_variables,
    resolve_project_name,
)
from deployments.ensemble import limits
from deployments.ensemble.problems import Problem, ProblemReport, SourcePosition, join_field_path
from deployments.ensemble.text.loader import load_yaml_documents
from deployments.ensemble.text.tree import CHARACTERS_PER_UNIT, Mapping, Scalar, Tree, describe_node_type
from deployments.ensemble.text.tree import Sequence as Rows

# Returns the content of a file beside the first compose file, or None if there is none. Of a file that is too large it
# returns enough for the reader to refuse it.
BytesFileReader = Callable[[str], bytes | None]
_WITH_SERVICES = "write `services:` with a service under it"


@dataclass(frozen=True, slots=True)
class ComposeProject:
    """A project as one tree, with its name and the variables that its services see."""

    tree: Mapping
    name: ProjectName
    variables: Variables[str, str]


@dataclass(frozen=True, slots=True)
class _Services:
    """The services that `extends` finds in a file. `tagged` is the file with its `!reset` and `!override`."""

    section: Mapping
    tagged: Mapping


@dataclass(slots=True)
class ProjectReader:
    """Reads the files of one project. Errors go to `notes`, each with the name of its file."""

    notes: TranslationNotes
    contents: BytesFileReader
    numbers: Numbers = NUMBERS
    # Makes plain compose of a document in a dialect.
    rewrite: Callable[[Mapping, TranslationNotes], Mapping] | None = None
    # Several services may extend the same file. An included file reads it with its own variables, which are kept so
    # that their id stays theirs.
    bases: dict[tuple[str, int], tuple[Variables[str, str], _Services | None]] = field(default_factory=dict)

    def read_project(
        self, files: Sequence[NamedFile], variables: Variables[str, str], default_name: str = ""
    ) -> ComposeProject | None:
        """Return the files merged in this order, with what they include.

        `default_name` names a project without a name.
        """
        documents = self._load_documents(files)
        if documents is None:
            return None
        if self.rewrite:
            documents = [self.rewrite(document, self.notes) for document in documents]
        name = resolve_project_name(documents, variables, default_name)
        variables = name.add_to_variables(variables)
        return ComposeProject(
            normalize_project(self._merge_documents(documents, variables, "", 0)), name, variables
        )

    def _load_documents(self, files: Sequence[NamedFile]) -> list[Mapping] | None:
        """Return the YAML documents of the files, or note why they cannot be read. Some files may be empty."""
        documents: list[Mapping] = []
        for name, content in files:
            report = ProblemReport()
            roots = load_yaml_documents(content, report, numbers=self.numbers)
            self.notes.charge_limit(limits.PROJECT_FILES, max(1, len(roots)), "", SourcePosition(0, 0, name))
            values = sum(root.units for root in roots) or len(content) // CHARACTERS_PER_UNIT
            self.notes.charge_limit(limits.PROJECT_VALUES, values, "", SourcePosition(1, 1, name))
            for warning in report.warnings:
                mark = SourcePosition(warning.line, warning.column, name)
                self.notes.record_difference(warning.path, mark, warning.message, warning.hint)
            errors = report.errors or [
                _build_not_a_map_error(root) for root in roots if not isinstance(root, Mapping)
            ]
            for error in errors:
                self.notes.record_error(
                    error.path, SourcePosition(error.line, error.column, name), error.message, error.hint
                )
            if errors:
                return None
            roots = [tag_tree_with_file(root, name) for root in roots] if name else roots
            documents += [root for root in roots if isinstance(root, Mapping)]
        if not documents and not files[0][0]:
            self.notes.record_error("", SourcePosition(1, 1), "the file is empty", _WITH_SERVICES)
            return None
        return documents

    def _merge_documents(
        self, documents: list[Mapping], variables: Variables[str, str], folder: str, depth: int
    ) -> Mapping:
        """Return the documents as one. `folder` is where relative paths begin.

        A document is completed by what it includes and extends before it is merged over the earlier ones. Its tags
        count in each of these steps.
        """
        combined = Mapping({}, SourcePosition(1, 1))
        for document in documents:
            tagged = self._interpolate_document(document, variables)
            own = self._resolve_includes(
                rebase_project_paths(strip_merge_tags(tagged), folder), tagged, variables, folder, depth
            )
            if isinstance(section := own.items.get("services"), Mapping):
                services = _Services(section, tagged)
                whole = {name: self._resolve_extends(name, services, variables, 0) for name in section.items}
                own.items["services"] = Mapping(whole, section.mark, section.marks)
            combined = merge_compose_maps(drop_reset_fields(combined, tagged, self.notes), own, self.notes)
        return combined

    def _interpolate_document(self, root: Mapping, variables: Variables[str, str]) -> Mapping:
        """Return a document with its variables replaced."""
        # Fragments under x-.. count only where an alias inserts them.
        plain = {
            key: item for key, item in root.items.items() if key == EXTENSION_KEY or not key.startswith("x-")
        }
        written = normalize_pair_values(Mapping(plain, root.mark, root.marks), self.notes)
        tree = interpolate_tree(written, "", variables, self.notes)
        assert isinstance(tree, Mapping)
        return tree

    def _read_other_file(self, name: str, path: str, mark: SourcePosition) -> NamedFile | None:
        """Return another file of the project, or note at `mark` why there is none."""
        content = self.contents(name)
        if content is None:
            self.notes.record_error(
                path, mark, f"the file {name[:80]} cannot be read", "put it where the compose file says"
            )
            return None
        self.notes.charge_limit(limits.PROJECT_VALUES, len(content) // CHARACTERS_PER_UNIT, path, mark)
        return name, content

    def _resolve_extends(
        self, name: str, services: _Services, variables: Variables[str, str], depth: int
    ) -> Tree:
        """Return a service merged over the one that it extends."""
        service, path = services.section.items[name], join_field_path("services", name)
        if not isinstance(service, Mapping) or (node := service.items.get("extends")) is None:
            return service
        at, mark = join_field_path(path, "extends"), service.locate_key("extends")
        kept = {key: item for key, item in service.items.items() if key != "extends"}
        rest = Mapping(kept, service.mark, service.marks)
        if depth >= limits.PROJECT_DEPTH.most:
            self.notes.record_error(
                at,
                mark,
                f"a circle, or {limits.PROJECT_DEPTH.exceeded_message}",
                "let one of them extend nothing",
            )
            return rest
        other, file = node.text if isinstance(node, Scalar) else "", ""
        if isinstance(node, Mapping):
            part = ComposeSection(self.notes, at, node)
            other, file = part.read_text("service"), part.read_text("file")
            part.report_unread_fields(known_fields=frozenset({"service", "file"}))
        base_services = self._load_cached_base(file, variables, at, mark) if file else services
        if base_services is None:
            return rest
        if other not in base_services.section.items:
            self.notes.record_error(
                at, mark, f"no service {other[:60]!r} to extend", "name one that is there"
            )
            return rest
        base = self._resolve_extends(other, base_services, variables, depth + 1)
        if not isinstance(base, Mapping):
            return rest
        self.notes.charge_repeated_tree(base, at, mark)
        section = services.tagged.items.get("services")
        tagged = section.items.get(name) if isinstance(section, Mapping) else None
        return merge_compose_maps(
            drop_reset_fields(base, tagged, self.notes, path, SERVICE), rest, self.notes, path, SERVICE
        )

    def _load_cached_base(
        self, file: str, variables: Variables[str, str], path: str, mark: SourcePosition
    ) -> _Services | None:
        """Return the services of a file that `extends` names, or note at `mark` why there are none."""
        key = (file, id(variables))
        if key not in self.bases:
            self.bases[key] = variables, self._read_base(file, variables, path, mark)
        return self.bases[key][1]

    def _read_base(
        self, file: str, variables: Variables[str, str], path: str, mark: SourcePosition
    ) -> _Services | None:
        other = self._read_other_file(file, path, mark)
        documents = self._load_documents([other]) if other else None
        if documents is None:
            return None
        combined = tagged = Mapping({}, mark)
        for document in documents:
            tagged = self._interpolate_document(document, variables)
            own = rebase_project_paths(strip_merge_tags(tagged), posixpath.dirname(file))
            combined = merge_compose_maps(drop_reset_fields(combined, tagged, self.notes), own, self.notes)
        if isinstance(section := combined.items.get("services"), Mapping):
            return _Services(section, tagged)
        self.notes.record_error(path, mark, f"{file[:80]} has no services", "name a compose file")
        return None

    def _resolve_includes(
        self, root: Mapping, tagged: Mapping, variables: Variables[str, str], folder: str, depth: int
    ) -> Mapping:
        """Return a document merged over all files that it includes."""
        items = {key: item for key, item in root.items.items() if key != "include"}
        combined = Mapping(items, root.mark, root.marks)
        for path, row in ComposeSection(self.notes, "", root).read_list("include"):
            if depth >= limits.PROJECT_DEPTH.most:
                self.notes.record_error(
                    path,
                    row.mark,
                    f"a circle, or {limits.PROJECT_DEPTH.exceeded_message}",
                    "let one include nothing",
                )
                return combined
            if (other := self._load_include(path, row, variables, folder, depth)) is not None:
                theirs = {key: item for key, item in other.items.items() if key in SECTIONS}
                base = drop_reset_fields(Mapping(theirs, other.mark, other.marks), tagged, self.notes)
                combined = merge_compose_maps(base, combined, self.notes)
        return combined

    def _load_include(
        self, path: str, row: Tree, variables: Variables[str, str], folder: str, depth: int
    ) -> Mapping | None:
        names, environment, project_folder = [row.text if isinstance(row, Scalar) else ""], [], ""
        if isinstance(row, Mapping):
            part = ComposeSection(self.notes, path, row)
            names = part.read_texts("path")
            environment = part.read_texts("env_file")
            project_folder = part.read_text("project_directory")
            part.report_unread_fields()
        if not names or not names[0]:
            self.notes.record_error(
                path, row.mark, "an entry of `include` names no file", "such as `- ../db/compose.yaml`"
            )
            return None
        file_paths = [rebase_path(folder, name) for name in names]
        project_folder = (
            rebase_path(folder, project_folder) if project_folder else posixpath.dirname(file_paths[0])
        )
        files = [self._read_other_file(name, path, row.mark) for name in file_paths]
        env_files = [
            self._read_other_file(rebase_path(folder, name), path, row.mark)
            for name in environment
            if name != "/dev/null"
        ]
        if not environment and (content := self.contents(posixpath.join(project_folder, DOTENV))) is not None:
            env_files = [(posixpath.join(project_folder, DOTENV), content)]
        read = [file for file in files if file]
        if len(read) < len(files) or None in env_files:
            return None
        include_variables = load_project_variables(
            [file for file in env_files if file], variables, self.notes
        )
        documents = self._load_documents(read)
        return (
            None
            if documents is None
            else set_default_build_contexts(
                self._merge_documents(documents, include_variables, project_folder, depth + 1), project_folder
            )
        )


def tag_tree_with_file(node: Tree, file: str) -> Tree:
    """Return the tree with the name of its file at every place. Nodes that aliases share stay shared."""
    done: dict[int, Tree] = {}

    def tag_node(node: Tree) -> Tree:
        if (cached := done.get(id(node))) is not None:
            return cached
        mark = SourcePosition(node.mark.line, node.mark.column, file)
        tagged: Tree
        if isinstance(node, Mapping):
            marks = {key: SourcePosition(at.line, at.column, file) for key, at in node.marks.items()}
            items = {key: tag_node(item) for key, item in node.items.items()}
            tagged = Mapping(items, mark, marks, node.units, node.depth, node.tag)
        elif isinstance(node, Rows):
            tagged = Rows([tag_node(item) for item in node.items], mark, node.units, node.depth, node.tag)
        else:
            tagged = Scalar(node.text, node.value, mark, node.units, node.depth, node.tag)
        done[id(node)] = tagged
        return tagged

    return tag_node(node)


def _build_not_a_map_error(root: Tree) -> Problem:
    return Problem(
        "",
        root.mark.line,
        root.mark.column,
        f"a compose file is a map, not {describe_node_type(root)}",
        _WITH_SERVICES,
    )
