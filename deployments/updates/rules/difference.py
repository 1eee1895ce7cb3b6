"""The difference between two versions: what stays, changes, comes and goes, and where there will be a gap."""

import json
import re
import shlex
from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from enum import StrEnum
from typing import Any, Final

from capabilities.audit.rules import CREDENTIALS
from capabilities.rules.sequences import count_common_prefix
from capabilities.rules.variables import parse_variables
from deployments.ensemble.document import serialize_ensemble
from deployments.ensemble.model import START_FIRST, AllocationType, Ensemble, UpdateSpec
from deployments.ensemble.secrets import LOGIN, REFERENCE_FIELD, VARIABLES
from deployments.ensemble.text.placeholders import SECRET
from deployments.ensemble.workload.build import BUILD
from deployments.ensemble.workload.files import FILES, MODIFIED
from deployments.rules.images import PULLED
from deployments.rules.versions import DesiredAllocation, build_desired_allocations
from node.logger.rules.lines import HIDDEN
from node.machines.rules.binding import format_port_binding
from node.machines.rules.quantities import format_byte_size
from node.pages.rules.formats import format_time_span

Path = tuple[str, ...]
VALUE_MAX: Final = 200
# The member that tells the items of a list apart.
_KEYED: Final = {FILES: "path", "volume": "mount_destination", "secrets": "id"}
_UNSHOWN: Final = frozenset({MODIFIED, "formerly", "stands_for"})
# The contents of files, scripts and keys.
_CONTENTS: Final = frozenset({"content", "base64", "dockerfile_inline", "scripts", "keys"})
# People write passwords into variables and arguments, and a difference ends up in the logs of pipelines.
_PRIVATE: Final = re.compile(r"pass|pwd|secret|token|key|credential|auth|salt|private", re.IGNORECASE)
_PRIVATE_OPTION: Final = re.compile(rf"(?:{_PRIVATE.pattern})[\w-]{{0,40}}['\"]?[=: ]", re.IGNORECASE)
_TIMES: Final = re.compile(
    r"max_runtime|sleep_after|drain_period|autoscale\.shrink_after|backup\.timeout|"
    r"(?:healthcheck|restart|update|rollback)\.(?!max$|port$|retries$|par|max_f).*"
)
_LABELS: Final = tuple(
    (re.compile(path), words)
    for path, words in {
        "image": "Image",
        "cmd": "Command",
        rf"(?:environment|{VARIABLES})\.(.+)": r"Variable \1",
        r"resources\.cpu\.cores": "Cores",
        r"resources\.ram\.size": "Memory",
        r"resources\.disk\.size": "Disk",
        "ports": "Public ports",
        "expose": "Port to open",
        "peer": "Machine",
        r"volume\.(.+)\.src": r"Volume at \1",
    }.items()
)


@dataclass(frozen=True, slots=True)
class Member:
    """A field that differs. `before` is None if it comes, and `after` if it goes."""

    path: str
    before: str | None = None
    after: str | None = None

    @property
    def label(self) -> str:
        """The word of the form for it; empty if no form has it."""
        return next(
            (match.expand(template) for path, template in _LABELS if (match := path.fullmatch(self.path))), ""
        )


class Fate(StrEnum):
    """The effect of a version on an allocation. One that stays keeps its instance, whatever fields it gets."""

    STAYS = "stays"
    CHANGES = "changes"
    COMES = "comes"
    GOES = "goes"


@dataclass(frozen=True, slots=True)
class Item:
    """One allocation of either version.

    `causes` are changes that no field shows. `gap` says why it is down for a moment, and `hint` how to avoid that.
    """

    name: str
    fate: Fate
    members: tuple[Member, ...] = ()
    causes: tuple[str, ...] = ()
    gap: str = ""
    hint: str = ""


@dataclass(frozen=True, slots=True)
class Difference:
    """All allocations of two versions, and the differing fields that belong to none."""

    allocations: tuple[Item, ...] = ()
    others: tuple[Member, ...] = ()

    def __bool__(self) -> bool:
        return bool(self.others or self.touched)

    @property
    def touched(self) -> list[Item]:
        """The allocations that differ in any way."""
        return [
            allocation
            for allocation in self.allocations
            if allocation.fate is not Fate.STAYS or allocation.members
        ]

    @property
    def starting(self) -> list[str]:
        """The names of the allocations that get a new instance."""
        return [
            allocation.name
            for allocation in self.allocations
            if allocation.fate in (Fate.CHANGES, Fate.COMES)
        ]

    @property
    def words(self) -> str:
        """The names of what differs, without values."""
        parts = [
            f"{allocation.name} ({', '.join(field.path for field in allocation.members[:5]) or allocation.fate})"
            for allocation in self.touched
        ]
        return ", ".join([*parts, *(field.path for field in self.others)][:20])


def diff_ensembles(
    before: Ensemble,
    after: Ensemble,
    *,
    causes: Mapping[str, Sequence[str]] | None = None,
    values: bool = True,
) -> Difference:
    """Return how two ensembles differ. Without `values` it names only the members."""
    old, new = build_desired_allocations(before), build_desired_allocations(after)

    def diff_allocation(name: str) -> Item:
        if name not in old or name not in new:
            return Item(name, Fate.COMES if name in new else Fate.GOES)
        changed_fields = diff_fields(
            _extract_allocation_fields(before, old[name]),
            _extract_allocation_fields(after, new[name]),
            values=values,
        )
        fields = tuple(field for field in changed_fields if field.path != f"{BUILD}.args.{PULLED}")
        if old[name].hash == new[name].hash:
            return Item(name, Fate.STAYS, fields)
        known_causes = tuple((causes or {}).get(name, ()))
        if before.egress != after.egress:
            known_causes += ("the deployment's egress differs",)
        return Item(
            name,
            Fate.CHANGES,
            fields,
            known_causes if known_causes or fields else (_describe_hidden_change(new[name]),),
        )

    return Difference(
        tuple(map(diff_allocation, new | old)),
        diff_fields(_extract_ensemble_fields(before), _extract_ensemble_fields(after), values=values),
    )


def mark_outdated_allocations(diff: Difference, names: Collection[str]) -> Difference:
    """Return a difference in which the allocations change that an update under way has not reached."""
    items = (
        replace(allocation, fate=Fate.CHANGES, causes=("it still runs an earlier version",))
        if allocation.fate is Fate.STAYS and allocation.name in names
        else allocation
        for allocation in diff.allocations
    )
    return replace(diff, allocations=tuple(items))


def add_downtime_reasons(diff: Difference, after: Ensemble, node_reasons: Mapping[str, str]) -> Difference:
    """Return a difference with the gaps of a running deployment. `node_reasons` has those that only its nodes know."""
    wanted = build_desired_allocations(after)

    def add_gap(allocation: Item) -> Item:
        if (
            allocation.fate not in (Fate.CHANGES, Fate.STAYS)
            or wanted[allocation.name].spec.type == AllocationType.TASK
        ):
            return allocation
        if allocation.fate is Fate.CHANGES and (gap := wanted[allocation.name].gap()):
            return replace(allocation, gap=gap, hint=_suggest_start_first(wanted[allocation.name]))
        return replace(allocation, gap=node_reasons.get(allocation.name, ""))

    return replace(diff, allocations=tuple(map(add_gap, diff.allocations)))


def _suggest_start_first(wanted: DesiredAllocation) -> str:
    """Return the advice to start first, if only a port causes the gap. Two writers could destroy a database."""
    first = replace(wanted, spec=replace(wanted.spec, update=UpdateSpec(order=START_FIRST)))
    if wanted.resolve_update_policy().order or first.gap() or replace(wanted, public=False).gap():
        return ""
    return f"`order: {START_FIRST}` avoids it"


def _describe_hidden_change(wanted: DesiredAllocation) -> str:
    """Return why an allocation changes whose members are the same."""
    if other := wanted.spec.network_owner:
        return f"it shares the network of {other}, or its content differs"
    return "its image, its files or a secret differ"


def _extract_allocation_fields(ensemble: Ensemble, wanted: DesiredAllocation) -> dict[str, Any]:
    """Return all that a version says about one allocation, under short names."""
    spec, node = wanted.spec, ensemble.nodes[wanted.node]
    document = spec.document()
    del document["execution"]
    for inner in ("revision", "copy_of"):
        document.pop(inner, None)
    ports = [
        f"{format_port_binding(port.address, port.public)}:{port.private}/{port.protocol}"
        for port in node.ports_by_allocation.get(spec.name, ())
    ]
    return {
        **spec.workload.document(),
        **document,
        "node": node.name,
        "peer": node.peer or None,
        "location": node.document().get("location"),
        "ports": ports,
        "scripts": {name: ensemble.scripts[name].hex() for name in spec.provision},
    }


def _extract_ensemble_fields(ensemble: Ensemble) -> dict[str, Any]:
    """Return the members that no instance depends on."""
    document: dict[str, Any] = serialize_ensemble(ensemble)["V1"]
    # Allocations show the comings and goings of their nodes.
    nodes = {
        name: {
            "redundancy": node.redundancy or None,
            "failure_recovery": None if node.failure_recovery == "stay_down" else node.failure_recovery,
        }
        for name, node in ensemble.nodes.items()
    }
    return document | {"allocations": None, "scripts": None, "nodes": nodes}


def diff_fields(
    before: Mapping[str, Any], after: Mapping[str, Any], *, values: bool = True
) -> tuple[Member, ...]:
    """Return the members that differ. Without `values`, all of them are hidden."""
    old, new = dict(_iter_leaves(before, ())), dict(_iter_leaves(after, ()))

    def format_leaf(path: Path, leaves: Mapping[Path, Any]) -> str | None:
        if path not in leaves:
            return None
        return _format_value(path, leaves[path]) if values else HIDDEN

    differing = (path for path in old | new if old.get(path) != new.get(path))
    return tuple(
        Member(".".join(path), *_cut_excerpts(format_leaf(path, old), format_leaf(path, new)))
        for path in differing
    )


def _cut_excerpts(*texts: str | None) -> Iterator[str | None]:
    """Yield the texts, each cut to a length that people read. The first word that differs stays in view."""
    same = count_common_prefix(*(text or "" for text in texts))
    is_long = any(len(text or "") > VALUE_MAX for text in texts) and same > VALUE_MAX // 2
    start = same - VALUE_MAX // 4 if is_long and len(set(texts)) > 1 else 0
    for text in texts:
        if text is not None:
            text = (
                "..." * bool(start)
                + text[start : start + VALUE_MAX]
                + "..." * (len(text) > start + VALUE_MAX)
            )
        yield text


def _iter_leaves(value: Any, path: Path) -> Iterator[tuple[Path, Any]]:
    if isinstance(value, list | tuple) and path:
        value = _index_by_key(path[-1], value) or list(value)
    if not isinstance(value, Mapping):
        if value not in (None, []):
            yield path, value
        return
    for key, item in value.items():
        if not (key in _UNSHOWN and path[:1] and path[0] in _KEYED):
            yield from _iter_leaves(item, (*path, str(key)))


def _index_by_key(name: str, items: list[Any] | tuple[Any, ...]) -> dict[str, Any]:
    """Return a list whose items have names as a map, so that one changed item is one difference."""
    if name in ("environment", VARIABLES):
        return parse_variables(map(str, items))
    if (key := _KEYED.get(name)) and all(isinstance(item, Mapping) and key in item for item in items):
        return {item[key]: {name: value for name, value in item.items() if name != key} for item in items}
    return {}


def _format_value(path: Path, value: Any) -> str:
    only_name = path[0] == VARIABLES and SECRET.fullmatch(str(value))
    names_a_secret = only_name or (path[-1] == REFERENCE_FIELD and path[0] in (FILES, LOGIN, "build"))
    if not _CONTENTS.isdisjoint((path[0], path[-1])) or (_PRIVATE.search(path[-1]) and not names_a_secret):
        return HIDDEN
    if isinstance(value, int) and path[-1] in ("size", "shm_size"):
        return format_byte_size(value)
    if isinstance(value, int) and _TIMES.fullmatch(".".join(path)):
        return format_time_span(value / 1e9)
    if isinstance(value, list) and all(isinstance(item, str) for item in value):
        value = (
            shlex.join(value) if path[-1] in ("cmd", "entrypoint", "exec", "command") else ", ".join(value)
        )
    text = value if isinstance(value, str) else json.dumps(value, ensure_ascii=False)
    if not names_a_secret and _PRIVATE_OPTION.search(text):
        return HIDDEN
    return CREDENTIALS.sub(rf"\1:{HIDDEN}@", text).replace("\n", "\\n")
