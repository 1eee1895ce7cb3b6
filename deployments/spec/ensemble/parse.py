"""Turn the text of an ensemble into a typed ensemble, or into the list of all its errors.

The steps: decode and load within limits, read each member and its older forms, check the rules between members.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from collections.abc import Mapping as MappingABC
from dataclasses import dataclass, replace
from typing import Any

from capabilities.config.numbers import NUMBERS, Numbers
from capabilities.rules.product import DMS
from capabilities.rules.refusal import Reason, Refusal
from deployments.spec.ensemble import consistency
from deployments.spec.ensemble.copies import expanded
from deployments.spec.ensemble.effects import Effects, effects
from deployments.spec.ensemble.members import root_members
from deployments.spec.ensemble.members.allocations import Roots, read_allocation
from deployments.spec.ensemble.members.fields import Context, Fields
from deployments.spec.ensemble.members.nodes import read_node
from deployments.spec.ensemble.members.replicas import check_replicas
from deployments.spec.ensemble.members.volumes import named
from deployments.spec.ensemble.model import Ensemble, SupervisorSpec
from deployments.spec.ensemble.problems import Mark, Problem, Report, TooMuch
from deployments.spec.ensemble.text.load import load
from deployments.spec.ensemble.text.tree import Mapping, Tree, grow, kind

ROOT = replace(
    Ensemble.shape(),
    quiet={"edge_constraints": "edges"},
    unknown="ignored (fine when it only holds anchors)",
    member="root key",
)
_ALLOCATIONS = "write `allocations:` with at least one allocation under it"
_NODES = "write `nodes: {node1: {allocations: [NAME]}}`"


@dataclass(frozen=True, slots=True)
class Parsed:
    """The result: an ensemble if there are no errors. `effects` lists its members that do not work.

    `written` is the same ensemble before its `replicas` have become copies.
    """

    ensemble: Ensemble | None
    errors: tuple[Problem, ...] = ()
    warnings: tuple[Problem, ...] = ()
    effects: Effects = Effects()
    written: Ensemble | None = None

    @property
    def faults(self) -> tuple[Problem, ...]:
        """All reasons why it cannot run anywhere: errors, and members that no node accepts."""
        return _sorted((*self.errors, *self.effects.refused))

    @property
    def doubts(self) -> tuple[Problem, ...]:
        """Everything to report before it runs: warnings, and members without an effect."""
        return _sorted((*self.warnings, *self.effects.idle))

    def document(self) -> dict[str, Any]:
        """Return `{valid, errors[], warnings[]}`."""
        return {
            "valid": not self.faults,
            "errors": [problem.document() for problem in self.faults],
            "warnings": [problem.document() for problem in self.doubts],
        }

    def strictly(self) -> None:
        """Raise the Refusal `warnings` if there is any warning or a member without an effect."""
        if self.doubts:
            raise _refusal("warnings", "strict", self.doubts, "correct it, or deploy without strict")

    def required(self) -> Ensemble:
        """Return the ensemble. Raise the Refusal `invalid_ensemble` with every error if there is none."""
        if self.ensemble is None:
            hint = f"{DMS} validate FILE shows every error with its line"
            raise _refusal("invalid_ensemble", "the ensemble is invalid", self.errors, hint, lines=True)
        return self.ensemble


def _refusal(
    check: str, told: str, problems: Sequence[Problem], hint: str, *, lines: bool = False
) -> Refusal:
    """Return a refusal that quotes the first problem and lists all, with `lines` each after its line number."""

    def line(problem: Problem) -> str:
        return f"line {problem.line}: " if lines and problem.line else ""

    first = problems[0]
    place = line(first) + (f"{first.path}: " if first.path else "")
    more = f" (and {len(problems) - 1} more)" if len(problems) > 1 else ""
    return Refusal(
        check,
        f"{told}: {place}{first.message}{more}",
        status=422,
        hint=first.hint or hint,
        reasons=tuple(
            Reason("ensemble", line(one) + one.message, path=one.path, hint=one.hint) for one in problems
        ),
        problems=[one.document() for one in problems],
    )


def parse(text: str | bytes, *, numbers: Numbers = NUMBERS) -> Parsed:
    """Return the ensemble in `text` (YAML or JSON), or what is wrong with it. No text makes it raise an exception."""
    report = Report()
    root = load(text, report, numbers=numbers)
    return _parsed(root, report, numbers)


def has_schedule(text: str) -> bool:
    """Say whether an ensemble has `schedule`. Most do not have the word, and need not be parsed again."""
    ensemble = parse(text).ensemble if "schedule" in text else None
    return ensemble is not None and bool(ensemble.timing.schedule)


def parse_document(document: MappingABC[str, Any], *, numbers: Numbers = NUMBERS) -> Parsed:
    """Return the ensemble of V1 JSON (`{"V1": {..}}`) from outside, or what is wrong with it."""
    report = Report()
    try:
        root = grow(document)
    except (ValueError, RecursionError) as fault:
        report.error("", Mark(), f"not a V1 document: {fault}", "give the V1 JSON of an ensemble")
        return Parsed(None, tuple(report.errors))
    if root.depth > numbers.ensemble_max_depth or root.units > numbers.ensemble_max_nodes:
        most = f"{numbers.ensemble_max_depth} levels or {numbers.ensemble_max_nodes} values"
        report.error("", Mark(), f"the document has more than {most}", "split the ensemble")
        return Parsed(None, tuple(report.errors))
    return _parsed(root, report, numbers)


def _parsed(root: Tree | None, report: Report, numbers: Numbers) -> Parsed:
    ensemble = None
    if isinstance(root, Mapping):
        try:
            ensemble = _read(root, report, numbers)
        except TooMuch as fault:
            report.errors[:] = [fault.problem]
    elif not report.errors:
        what = "the document is empty" if root is None else f"an ensemble is a map, not {kind(root)}"
        report.error("", root.mark if root else Mark(1, 1), what, _ALLOCATIONS)
    written = None if report.errors else ensemble
    return Parsed(
        written and expanded(written),
        _sorted(report.errors),
        _sorted(report.warnings),
        effects(_members(root), ensemble) if isinstance(root, Mapping) else Effects(),
        written,
    )


def _sorted(problems: Iterable[Problem]) -> tuple[Problem, ...]:
    return tuple(sorted(problems, key=lambda problem: (problem.line, problem.column)))


def _members(root: Mapping) -> Mapping:
    """Return the map that holds the members. In V1 JSON and in an older form it is one level down."""
    for key in ("V1", "ensembleV1"):
        if "allocations" not in root.items and isinstance(inner := root.items.get(key), Mapping):
            return inner
    return root


def _lacks(top: Fields, key: str) -> bool:
    node = top.find(key)
    return node is None or (isinstance(node, Mapping) and not node.items)


def _read(root: Mapping, report: Report, numbers: Numbers) -> Ensemble:
    inner = root.items.get("V1")
    canonical = isinstance(inner, Mapping) and "allocations" not in root.items
    if canonical and isinstance(inner, Mapping):
        root = inner
    elif isinstance(wrapped := root.items.get("ensembleV1"), Mapping) and len(root.items) == 1:
        report.warn("ensembleV1", root.mark, "`ensembleV1` around the members is an older form", "remove it")
        root = wrapped
    offered = (numbers.port_range_from, numbers.port_range_to)
    top = Fields(Context(report, canonical, numbers.ensemble_max_nodes, offered), ROOT, root, "", root.mark)
    root_members.one_version(top.context, top.items.get("version"))
    names = top.names("allocations")
    if len(names) > numbers.ensemble_max_allocations:
        top.error(
            "allocations",
            f"{len(names)} allocations are more than {numbers.ensemble_max_allocations}",
            "split the ensemble",
        )
        return Ensemble()
    if _lacks(top, "allocations"):
        top.error("allocations", "an ensemble needs at least one allocation", _ALLOCATIONS)
    scripts = root_members.SCRIPTS.read(top, "scripts")
    keys = root_members.TEXTS.read(top, "keys")
    templates = named(top.find("resources"))
    roots = Roots(templates, named(top.find("volumes")), frozenset(scripts), keys)
    allocations = {
        name: spec
        for name, mark, node in names
        if (spec := read_allocation(top.context, name, node, mark, roots)) is not None
    }
    nodes = {
        name: node_spec
        for name, mark, node in top.names("nodes")
        if (node_spec := read_node(top.context, name, node, mark)) is not None
    }
    if _lacks(top, "nodes"):
        top.error("nodes", "an ensemble needs at least one node", _NODES)
    supervisor = top.child("supervisor", SupervisorSpec.shape())
    ensemble = Ensemble.read(
        top,
        allocations=allocations,
        nodes=nodes,
        edges=root_members.read_edges(top, nodes),
        supervisor=supervisor and root_members.read_supervisor(supervisor, allocations),
        scripts=scripts,
        keys=keys,
    )
    consistency.check(ensemble, top)
    check_replicas(ensemble, top, numbers.ensemble_max_allocations)
    return ensemble
