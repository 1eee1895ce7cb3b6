"""Reads, gives and withdraws allowances."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from itertools import product
from uuid import UUID

from django.db import transaction
from django.db.models import Q, QuerySet

from capabilities.models import Identity, Team
from capabilities.people.services import get_visible_team, resolve_identity
from capabilities.rules.product import DMS
from capabilities.rules.refusal import Reason, Refusal
from capabilities.rules.snapshot import read_once
from node.actors.registry import Call
from node.allowance.rules import EVERYBODY, Way, read
from node.machine.services.hardware import node_event
from node.machine.signals import freed
from node.models import Allowance, Node

ALL = Q(person=None, team=None)
NAMED_MOST = 3


def rows_for(node: Node, asker: Identity) -> QuerySet[Allowance]:
    """Return the allowances of a node that apply to `asker`: for another site, only those for everybody."""
    return _rows(node.pk, _person(asker))


def _person(asker: Identity) -> int | None:
    return asker.pk if asker.kind == Identity.Kind.USER else None


def _rows(node_id: UUID, person_id: int | None) -> QuerySet[Allowance]:
    theirs = (
        ALL if person_id is None else ALL | Q(person=person_id) | Q(team__memberships__identity=person_id)
    )
    return Allowance.objects.filter(theirs, node=node_id)


@read_once
def allowed_to(node: Node, asker: Identity) -> frozenset[str]:
    """Return the allowances of a node that apply to `asker`, as texts."""
    return frozenset(_rows(node.pk, _person(asker)).values_list("allowance", flat=True))


def rows_shown(node: Node, asker: Identity, *, every: bool) -> QuerySet[Allowance]:
    """Return the allowances of a node with the people and teams that they name: all, or those that apply to `asker`."""
    rows = Allowance.objects.filter(node=node) if every else rows_for(node, asker).distinct()
    return rows.select_related("person", "team__organisation", "given_by")


def way_to(node: Node, asker: Identity) -> Way:
    """Return who can give `asker` an allowance, and whom the command must name."""
    several = node.name if Node.objects.count() > 1 else ""
    if asker.kind != Identity.Kind.USER:
        return way_for_guests(node.name, several)
    people = Identity.objects.filter(user__is_superuser=True, user__is_active=True).order_by("name")
    names = ", ".join(people.values_list("name", flat=True)[:NAMED_MOST])
    who = f"an administrator of {node.name}" + (f" ({names})" if names else "")
    return Way(asker.name or asker.did, who, several)


def way_for_guests(name: str, option: str = "") -> Way:
    """Return who can give other sites an allowance on the node of this name. `option` is the command's `--node`."""
    return Way(EVERYBODY, f"an administrator of {name} (other sites need an allowance for everybody)", option)


def allowance_give(call: Call, named: Sequence[tuple[str, str]], whom: Sequence[str]) -> None:
    """Give allowances, each as name and path, to the people, teams or everybody in `whom`; by default to the caller."""
    allowances, found = _asked(call, named, whom)
    with transaction.atomic():
        Node.objects.select_for_update(no_key=True).get(pk=call.node.pk)
        for allowance, (person, team) in product(allowances, found):
            row, made = Allowance.objects.get_or_create(
                node=call.node,
                allowance=allowance,
                person=person,
                team=team,
                defaults={"given_by": call.invoker},
            )
            if made:
                node_event(call.node, "allowance", f"allowance given: {row}", actor=call.invoker.did)
        # Waiting deployments may now be able to start.
        freed.send(sender=None, node_id=call.node.pk)


def allowance_withdraw(call: Call, named: Sequence[tuple[str, str]], whom: Sequence[str]) -> None:
    """Withdraw allowances from those in `whom`. Running workloads go on, but cannot start again."""
    allowances, found = _asked(call, named, whom)
    with transaction.atomic():
        Node.objects.select_for_update(no_key=True).get(pk=call.node.pk)
        for allowance, (person, team) in product(allowances, found):
            row = Allowance.objects.filter(
                node=call.node, allowance=allowance, person=person, team=team
            ).first()
            if row is None:
                raise _not_allowed(call.node, allowance, str(person or team or EVERYBODY))
            text = f"allowance withdrawn: {row}"
            row.delete()
            node_event(call.node, "allowance", text, actor=call.invoker.did)


def everybody_set(node: Node, allowances: Iterable[str], *, by: Identity) -> None:
    """Replace the allowances for everybody by `allowances`. Those of people and teams do not change."""
    wanted = set(allowances)
    with transaction.atomic():
        present = Allowance.objects.filter(ALL, node=node)
        present.exclude(allowance__in=wanted).delete()
        for allowance in sorted(wanted - set(present.values_list("allowance", flat=True))):
            Allowance.objects.create(node=node, allowance=allowance, given_by=by)
        freed.send(sender=None, node_id=node.pk)


def _asked(
    call: Call, named: Sequence[tuple[str, str]], whom: Sequence[str]
) -> tuple[list[str], list[tuple[Identity | None, Team | None]]]:
    """Return the allowances, and the person or team of each item of `whom`. Raises Refusal with every error."""
    # An allowance that an earlier release stored can be withdrawn even if this release does not know it.
    known = set(Allowance.objects.filter(node=call.node).values_list("allowance", flat=True))
    results = [
        (written, ()) if (written := f"{name} {path}".strip()) in known else read(name, path)
        for name, path in named
    ]
    reasons = tuple(reason for _, faults in results for reason in faults)
    found: list[tuple[Identity | None, Team | None]] = []
    for key in whom or [call.invoker.did]:
        try:
            found.append(_whom(call.invoker, key.strip()))
        except Refusal as refusal:
            reasons += (Reason("whom", refusal.detail, "For", hint=refusal.hint),)
    if reasons:
        detail = "; ".join(reason.message for reason in reasons)
        raise Refusal("invalid_allowance", detail, status=422, hint=reasons[0].hint, reasons=reasons)
    return list(dict.fromkeys(allowance for allowance, _ in results)), found


def _whom(asker: Identity, key: str) -> tuple[Identity | None, Team | None]:
    if key == EVERYBODY:
        return None, None
    if "/" in key:
        return None, get_visible_team(asker, key)
    person = resolve_identity(
        key,
        f"give the name of an account ({DMS} user list), ORGANISATION/TEAM ({DMS} team list), or everybody",
    )
    if person.kind != Identity.Kind.USER:
        raise Refusal(
            "not_a_person",
            f"{person} is not a person of this site",
            hint="name people or teams with --for; other sites need an allowance for everybody (--for everybody)",
        )
    return person, None


def _not_allowed(node: Node, allowance: str, whom: str) -> Refusal:
    rows = Allowance.objects.filter(node=node).select_related("person", "team__organisation")
    there = "; ".join(str(row) for row in rows[:10]) or "nothing"
    text = f"{node.name} does not allow {allowance} to {whom}"
    reason = Reason("allowance", text, "For", available=there, hint=f"its allowances: {there}")
    return Refusal("not_allowed", text, status=409, hint=reason.hint, reasons=(reason,))
