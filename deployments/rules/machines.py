"""Warnings and reasons about ensemble nodes: each needs one machine, and not all machines share a network."""

from collections.abc import Iterable, Sequence
from typing import Final

from capabilities.rules.product import DMS
from capabilities.rules.refusal import Oversize, OversizeScope, Reason
from deployments.ensemble.model import Ensemble
from deployments.ensemble.problems import Problem
from deployments.rules.reasons import (
    ReasonLine,
    build_reason_line,
    can_waiting_help,
    fill_reason_fields,
    read_oversize,
)

# The path of the warnings. They have no line, because the placement causes them and not the text.
NODES: Final = "nodes"
NAMES_SHOWN: Final = 5
_AMOUNTS: Final = frozenset({"cpu", "ram", "disk", "gpus"})
_HINT: Final = (
    "put services that call each other in one group, or publish a port: the others get its address in "
    "DMS_<NAME>_HOST and DMS_<NAME>_PORT_<PORT>"
)
MAY_BE_APART: Final = Problem(
    NODES,
    0,
    0,
    "the groups may get different machines, and names do not reach across some of them",
    _HINT,
)


def can_share_network(engines: Sequence[str]) -> bool:
    """Say whether machines with these values of `Node.router_engine` can share a private network."""
    return all(engines) and len(set(engines)) == len(engines)


def build_home_routers_warning(site_names: Sequence[str]) -> Problem:
    """Return the warning about a private network between sites that may all be behind home routers."""
    message = (
        f"the private network may span {_format_names(site_names)}, and none of their machines is known to be "
        "reachable from outside. Unless they share a LAN or a VPN, names do not reach across them"
    )
    hint = "put services that call each other in one group, or add a machine with a public address"
    return Problem(NODES, 0, 0, message, hint)


def list_split_network_warnings(
    placed: Iterable[tuple[object, str, str]], reasons: Sequence[str] = ()
) -> list[Problem]:
    """Return a warning if allocations are on several machines, which have no network in common.

    `placed`: a machine's key, its name, an allocation. `reasons` has the reasons of machines that are left out.
    """
    machines: dict[tuple[object, str], list[str]] = {}
    for key, machine, allocation in placed:
        machines.setdefault((key, machine), []).append(allocation)
    if len(machines) < 2:
        return []
    where = _format_names(
        [f"{_format_names(names)} on {machine}" for (_, machine), names in machines.items()], "; "
    )
    message = f"the services are on {len(machines)} machines, and names do not reach across them ({where})"
    return [Problem(NODES, 0, 0, f"{message}: {_format_names(reasons, '; ')}" if reasons else message, _HINT)]


def add_overall_reasons(
    ensemble: Ensemble, missing: Sequence[str], reasons: Sequence[ReasonLine]
) -> list[ReasonLine]:
    """Return the reasons of single machines with what follows from all of them together."""
    return _flag_oversized_nodes(missing, reasons) + _list_colocation_reasons(ensemble, missing, reasons)


def _flag_oversized_nodes(missing: Sequence[str], reasons: Sequence[ReasonLine]) -> list[ReasonLine]:
    """Return the reasons. Where every machine is too small for an ensemble node, their hints say that."""
    # A reason about something else, such as a site that did not answer, leaves open whether a larger machine exists.
    if any(reason["subject"] not in missing for reason in reasons):
        return list(reasons)
    parsed = [(reason, read_oversize(reason)) for reason in reasons]
    refused = {(reason["subject"], reason["peer"]) for reason in reasons}
    too_small = {(reason["subject"], reason["peer"]) for reason, oversize in parsed if oversize}
    could_fit = {ensemble_node for ensemble_node, _ in refused - too_small}
    flagged: list[ReasonLine] = []
    for reason, oversize in parsed:
        if oversize and reason["subject"] not in could_fit:
            overall = Oversize(OversizeScope.ALL_MACHINES, oversize.advice)
            flagged.append(fill_reason_fields({**reason, **overall.document(), "hint": overall.describe()}))
        else:
            flagged.append(reason)
    return flagged


def _list_colocation_reasons(
    ensemble: Ensemble, missing: Iterable[str], reasons: Sequence[ReasonLine]
) -> list[ReasonLine]:
    """Return why the amounts in `reasons` are sums, for each missing ensemble node with several allocations."""
    short = {reason["subject"] for reason in reasons if reason["check"] in _AMOUNTS}
    colocation_reasons = []
    for name in missing:
        if name in short and len(names := ensemble.nodes[name].allocations) > 1:
            message = f"{_format_names(names)} need one machine as one group, and none has capacity for all"
            wait = (
                f", or wait for capacity with {DMS} deploy --queue"
                if can_waiting_help([name], reasons)
                else ""
            )
            hint = (
                f"ask for less, or add a larger machine{wait}; or give services groups of their own, "
                "in a compose file with `x-dms: {spread: true}`"
            )
            reason = Reason(
                "one_machine", message, f"{NODES}.{name}", needed="one machine", available="none", hint=hint
            )
            colocation_reasons.append(build_reason_line(reason, subject=name))
    return colocation_reasons


def _format_names(names: Sequence[str], separator: str = ", ") -> str:
    more = len(names) - NAMES_SHOWN
    return separator.join(names[:NAMES_SHOWN]) + (f" and {more} more" if more > 0 else "")
