"""Turn the text of an ensemble into a typed ensemble, or into the list of all its errors.

The steps: decode and load within limits, read each member and its older forms, check the rules between members.
"""

from collections.abc import Iterable, Sequence
from collections.abc import Mapping as MappingABC
from dataclasses import dataclass, replace
from typing import Any

from capabilities.config.numbers import NUMBERS, Numbers
from capabilities.rules.product import DMS
from capabilities.rules.refusal import Reason, Refusal
from deployments.ensemble import consistency
from deployments.ensemble.fields import root_fields
from deployments.ensemble.fields.allocations import RootDefinitions, read_allocation
from deployments.ensemble.fields.nodes import read_node
from deployments.ensemble.fields.reader import FieldReader, ParseContext
from deployments.ensemble.fields.replicas import check_replicas
from deployments.ensemble.fields.volumes import index_templates_by_name
from deployments.ensemble.model import Ensemble, SupervisorSpec
from deployments.ensemble.problems import ParserLimitError, Problem, ProblemReport, SourcePosition
from deployments.ensemble.replica_expansion import expand_replicas
from deployments.ensemble.text.loader import load_yaml_tree
from deployments.ensemble.text.tree import Mapping, Tree, describe_node_type, json_to_tree
from deployments.ensemble.unsupported_fields import UnsupportedFields, collect_unsupported_fields

ROOT = replace(
    Ensemble.get_shape(),
    quiet={"edge_constraints": "edges"},
    unknown="used only for its anchors",
    member="root key",
)
_ALLOCATIONS = "write `allocations:` with at least one allocation under it"
_NODES = "write `nodes: {node1: {allocations: [NAME]}}`"


@dataclass(frozen=True, slots=True)
class EnsembleParseResult:
    """The result: an ensemble if there are no errors. `effects` lists its members that do not work.

    `written` is the same ensemble before its `replicas` have become copies.
    """

    ensemble: Ensemble | None
    errors: tuple[Problem, ...] = ()
    warnings: tuple[Problem, ...] = ()
    effects: UnsupportedFields = UnsupportedFields()
    written: Ensemble | None = None

    @property
    def all_errors(self) -> tuple[Problem, ...]:
        """All reasons why it cannot run anywhere: errors, and members that no node accepts."""
        return _sort_problems((*self.errors, *self.effects.refused))

    @property
    def all_warnings(self) -> tuple[Problem, ...]:
        """Everything to report before it runs: warnings, and members without an effect."""
        return _sort_problems((*self.warnings, *self.effects.idle))

    def document(self) -> dict[str, Any]:
        """Return `{valid, errors[], warnings[]}`."""
        return {
            "valid": not self.all_errors,
            "errors": [problem.document() for problem in self.all_errors],
            "warnings": [problem.document() for problem in self.all_warnings],
        }

    def require_no_warnings(self) -> None:
        """Raise the Refusal `warnings` if there is any warning or a member without an effect."""
        if self.all_warnings:
            raise build_problems_refusal(
                "warnings", "strict", self.all_warnings, "correct it, or deploy without strict"
            )

    def require_ensemble(self) -> Ensemble:
        """Return the ensemble. Raise the Refusal `invalid_ensemble` with every error if there is none."""
        if self.ensemble is None:
            hint = f"{DMS} deployments validate FILE shows every error with its line"
            raise build_problems_refusal(
                "invalid_ensemble", "the deployment is invalid", self.errors, hint, lines=True
            )
        return self.ensemble


def build_problems_refusal(
    check: str, summary: str, problems: Sequence[Problem], hint: str, *, lines: bool = False
) -> Refusal:
    """Return a refusal that quotes the first problem and lists all, with `lines` each after its line number."""

    def format_line_prefix(problem: Problem) -> str:
        return f"line {problem.line}: " if lines and problem.line else ""

    first = problems[0]
    place = format_line_prefix(first) + (f"{first.path}: " if first.path else "")
    more = f" (and {len(problems) - 1} more)" if len(problems) > 1 else ""
    return Refusal(
        check,
        f"{summary}: {place}{first.message}{more}",
        status=422,
        hint=first.hint or hint,
        reasons=tuple(
            Reason("ensemble", format_line_prefix(error) + error.message, path=error.path, hint=error.hint)
            for error in problems
        ),
        problems=[error.document() for error in problems],
    )


def parse_ensemble(
    text: str | bytes, *, stored: bool = False, numbers: Numbers = NUMBERS
) -> EnsembleParseResult:
    """Return the ensemble in `text` (YAML or JSON), or what is wrong with it. No text makes it raise an exception.

    A `stored` text is one that a site has already accepted. Its unknown keys are no errors.
    """
    report = ProblemReport()
    root = load_yaml_tree(text, report, numbers=numbers)
    return _parse_tree(root, report, numbers, stored=stored)


def has_schedule(text: str) -> bool:
    """Say whether an ensemble has `schedule`. Most do not have the word, and need not be parsed again."""
    ensemble = parse_ensemble(text).ensemble if "schedule" in text else None
    return ensemble is not None and bool(ensemble.timing.schedule)


def parse_ensemble_document(
    document: MappingABC[str, Any], *, stored: bool = False, numbers: Numbers = NUMBERS
) -> EnsembleParseResult:
    """Return the ensemble of V1 JSON (`{"V1": {..}}`) from outside, or what is wrong with it."""
    report = ProblemReport()
    try:
        root = json_to_tree(document)
    except (ValueError, RecursionError) as error:
        report.error("", SourcePosition(), f"not a V1 document: {error}", "give the V1 JSON of an ensemble")
        return EnsembleParseResult(None, tuple(report.errors))
    if root.depth > numbers.ensemble_max_depth or root.units > numbers.ensemble_max_nodes:
        limits_text = f"{numbers.ensemble_max_depth} levels or {numbers.ensemble_max_nodes} values"
        report.error("", SourcePosition(), f"the document has more than {limits_text}", "split the ensemble")
        return EnsembleParseResult(None, tuple(report.errors))
    return _parse_tree(root, report, numbers, stored=stored)


def _parse_tree(
    root: Tree | None, report: ProblemReport, numbers: Numbers, *, stored: bool
) -> EnsembleParseResult:
    ensemble = None
    if isinstance(root, Mapping):
        try:
            ensemble = _read_ensemble(root, report, numbers, stored=stored)
        except ParserLimitError as error:
            report.errors[:] = [error.problem]
    elif not report.errors:
        what = (
            "the document is empty"
            if root is None
            else f"an ensemble is a map, not {describe_node_type(root)}"
        )
        report.error("", root.mark if root else SourcePosition(1, 1), what, _ALLOCATIONS)
    written = None if report.errors else ensemble
    return EnsembleParseResult(
        written and expand_replicas(written),
        _sort_problems(report.errors),
        _sort_problems(report.warnings),
        collect_unsupported_fields(_unwrap_root(root), ensemble)
        if isinstance(root, Mapping)
        else UnsupportedFields(),
        written,
    )


def _sort_problems(problems: Iterable[Problem]) -> tuple[Problem, ...]:
    return tuple(sorted(problems, key=lambda problem: (problem.line, problem.column)))


def _unwrap_root(root: Mapping) -> Mapping:
    """Return the map that holds the members. In V1 JSON and in an older form it is one level down."""
    for key in ("V1", "ensembleV1"):
        if "allocations" not in root.items and isinstance(inner := root.items.get(key), Mapping):
            return inner
    return root


def _is_missing_or_empty(top: FieldReader, key: str) -> bool:
    node = top.find(key)
    return node is None or (isinstance(node, Mapping) and not node.items)


def _read_ensemble(root: Mapping, report: ProblemReport, numbers: Numbers, *, stored: bool) -> Ensemble:
    inner = root.items.get("V1")
    canonical = isinstance(inner, Mapping) and "allocations" not in root.items
    if canonical and isinstance(inner, Mapping):
        root = inner
    elif isinstance(wrapped := root.items.get("ensembleV1"), Mapping) and len(root.items) == 1:
        report.warn("ensembleV1", root.mark, "`ensembleV1` around the fields is an older form", "remove it")
        root = wrapped
    offered = (numbers.port_range_from, numbers.port_range_to)
    context = ParseContext(report, canonical, numbers.ensemble_max_nodes, offered, stored)
    shape = replace(ROOT, tolerated=root.anchor_keys) if root.anchor_keys else ROOT
    top = FieldReader(context, shape, root, "", root.mark)
    root_fields.check_format_version(top.context, top.items.get("version"))
    names = top.read_map("allocations")
    if len(names) > numbers.ensemble_max_allocations:
        top.error(
            "allocations",
            f"{len(names)} allocations are more than {numbers.ensemble_max_allocations}",
            "split the ensemble",
        )
        return Ensemble()
    if _is_missing_or_empty(top, "allocations"):
        top.error("allocations", "an ensemble needs at least one allocation", _ALLOCATIONS)
    scripts = root_fields.SCRIPTS.read(top, "scripts")
    keys = root_fields.TEXTS.read(top, "keys")
    templates = index_templates_by_name(top.find("resources"))
    roots = RootDefinitions(templates, index_templates_by_name(top.find("volumes")), frozenset(scripts), keys)
    allocations = {
        name: spec
        for name, mark, node in names
        if (spec := read_allocation(top.context, name, node, mark, roots)) is not None
    }
    nodes = {
        name: node_spec
        for name, mark, node in top.read_map("nodes")
        if (node_spec := read_node(top.context, name, node, mark)) is not None
    }
    if _is_missing_or_empty(top, "nodes"):
        top.error("nodes", "an ensemble needs at least one node", _NODES)
    supervisor = top.open_child("supervisor", SupervisorSpec.get_shape())
    ensemble = Ensemble.read(
        top,
        allocations=allocations,
        nodes=nodes,
        edges=root_fields.read_edges(top, nodes),
        supervisor=supervisor and root_fields.read_supervisor(supervisor, allocations),
        scripts=scripts,
        keys=keys,
    )
    consistency.check_consistency(ensemble, top)
    check_replicas(ensemble, top, numbers.ensemble_max_allocations)
    return ensemble
