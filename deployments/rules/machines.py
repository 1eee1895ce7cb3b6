"""Warnings and reasons about ensemble nodes: each needs one machine, and not all machines share a network."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Final

from capabilities.rules.product import DMS
from capabilities.rules.refusal import Reason
from deployments.rules.reasons import NONE_SO_LARGE, Line, line, may_pass
from deployments.spec.ensemble.model import Ensemble
from deployments.spec.ensemble.problems import Problem
from node.machine.rules.ledger import TOO_SMALL

# The path of the warnings. They have no line, because the placement causes them and not the text.
NODES: Final = "nodes"
NAMES_SHOWN: Final = 5
_AMOUNTS: Final = frozenset({"cpu", "ram", "disk", "gpus"})
_HINT: Final = (
    "put allocations that call each other on one ensemble node, or publish a port: the others get its address in "
    "DMS_<NAME>_HOST and DMS_<NAME>_PORT_<PORT>"
)
MAY_BE_APART: Final = Problem(
    NODES,
    0,
    0,
    "the ensemble nodes may get different machines, and names do not reach across some of them",
    _HINT,
)


def can_connect(engines: Sequence[str]) -> bool:
    """Say whether machines with these values of `Node.router_engine` can share a private network."""
    return all(engines) and len(set(engines)) == len(engines)


def apart_warnings(placed: Iterable[tuple[object, str, str]], why: Sequence[str] = ()) -> list[Problem]:
    """Return a warning if allocations are on several machines, which have no network in common.

    `placed`: a machine's key, its name, an allocation. `why` has the reasons of machines that are left out.
    """
    machines: dict[tuple[object, str], list[str]] = {}
    for key, machine, allocation in placed:
        machines.setdefault((key, machine), []).append(allocation)
    if len(machines) < 2:
        return []
    where = _listed([f"{_listed(names)} on {machine}" for (_, machine), names in machines.items()], "; ")
    said = f"the allocations are on {len(machines)} machines, and names do not reach across them ({where})"
    return [Problem(NODES, 0, 0, f"{said}: {_listed(why, '; ')}" if why else said, _HINT)]


def concluded(ensemble: Ensemble, missing: Sequence[str], reasons: Sequence[Line]) -> list[Line]:
    """Return the reasons of single machines with what follows from all of them together."""
    return _none_so_large(missing, reasons) + _one_machine_reasons(ensemble, missing, reasons)


def _none_so_large(missing: Sequence[str], reasons: Sequence[Line]) -> list[Line]:
    """Return the reasons. Where every machine is too small for an ensemble node, their hints say that."""
    if any(one["subject"] not in missing for one in reasons):  # a site is silent, or the fault is another one
        return list(reasons)
    small = {(one["subject"], one["peer"]) for one in reasons if one["hint"].startswith(TOO_SMALL)}
    could_fit = {one["subject"] for one in reasons if (one["subject"], one["peer"]) not in small}
    return [
        one if one["subject"] in could_fit else one | {"hint": one["hint"].replace(TOO_SMALL, NONE_SO_LARGE)}
        for one in reasons
    ]


def _one_machine_reasons(ensemble: Ensemble, missing: Iterable[str], reasons: Sequence[Line]) -> list[Line]:
    """Return why the amounts in `reasons` are sums, for each missing ensemble node with several allocations."""
    short = {reason["subject"] for reason in reasons if reason["check"] in _AMOUNTS}
    found = []
    for name in missing:
        if name in short and len(names := ensemble.nodes[name].allocations) > 1:
            said = f"{_listed(names)} need one machine as one ensemble node, and none has room for all"
            wait = f", or wait for room with {DMS} deploy --queue" if may_pass([name], reasons) else ""
            hint = (
                f"ask for less, or add a larger machine{wait}; or give allocations nodes of their own, "
                "in a compose file with `x-dms: {spread: true}`"
            )
            reason = Reason(
                "one_machine", said, f"{NODES}.{name}", needed="one machine", available="none", hint=hint
            )
            found.append(line(reason, subject=name))
    return found


def _listed(names: Sequence[str], between: str = ", ") -> str:
    more = len(names) - NAMES_SHOWN
    return between.join(names[:NAMES_SHOWN]) + (f" and {more} more" if more > 0 else "")
