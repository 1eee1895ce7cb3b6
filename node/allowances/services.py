"""Reads, gives and withdraws allowances."""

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
from node.allowances.rules import EVERYBODY, FOR_GUESTS, AllowanceHint, parse_allowance
from node.machines.services.hardware import record_node_event
from node.machines.signals import capacity_freed
from node.models import Allowance, Node
from node.statements import AllowanceGiven, AllowanceWithdrawn

FOR_EVERYBODY = Q(person=None, team=None)
NAMED_ADMINS_MAX = 3


def list_applicable_allowances(node: Node, requester: Identity) -> QuerySet[Allowance]:
    """Return the allowances of a node that apply to `requester`: for a guest, only those for everybody."""
    return _filter_allowances(node.pk, _find_person_id(requester))


def _find_person_id(requester: Identity) -> int | None:
    return requester.pk if requester.kind == Identity.Kind.USER else None


def _filter_allowances(node_id: UUID, person_id: int | None) -> QuerySet[Allowance]:
    theirs = (
        FOR_EVERYBODY
        if person_id is None
        else FOR_EVERYBODY | Q(person=person_id) | Q(team__memberships__identity=person_id)
    )
    return Allowance.objects.filter(theirs, node=node_id)


@read_once
def load_allowance_names(node: Node, requester: Identity) -> frozenset[str]:
    """Return the allowances of a node that apply to `requester`, as texts."""
    return frozenset(
        _filter_allowances(node.pk, _find_person_id(requester)).values_list("allowance", flat=True)
    )


def list_visible_allowances(node: Node, requester: Identity, *, every: bool) -> QuerySet[Allowance]:
    """Return a node's allowances with the people and teams they name: all, or those that apply to `requester`."""
    rows = (
        Allowance.objects.filter(node=node)
        if every
        else list_applicable_allowances(node, requester).distinct()
    )
    return rows.select_related("person", "team__organisation", "given_by")


def build_allowance_hint(node: Node, requester: Identity) -> AllowanceHint:
    """Return who can give `requester` an allowance, and whom the command must name."""
    node_option = node.name if Node.objects.count() > 1 else ""
    if requester.kind != Identity.Kind.USER:
        return build_guest_allowance_hint(node.name, node_option)
    people = Identity.objects.filter(user__is_superuser=True, user__is_active=True).order_by("name")
    names = ", ".join(people.values_list("name", flat=True)[:NAMED_ADMINS_MAX])
    who = f"an administrator of {node.name}" + (f" ({names})" if names else "")
    return AllowanceHint(requester.name or requester.did, who, node_option)


def build_guest_allowance_hint(name: str, option: str = "") -> AllowanceHint:
    """Return who can give guests an allowance on the node of this name. `option` is the command's `--node`."""
    return AllowanceHint(
        EVERYBODY, f"an administrator of {name} (guests need an allowance for everybody)", option
    )


def give_allowances(call: Call, names_and_paths: Sequence[tuple[str, str]], whom: Sequence[str]) -> None:
    """Give allowances, each as name and path, to the people, teams or everybody in `whom`; by default to the caller."""
    allowances, holders = _parse_allowance_request(call, names_and_paths, whom)
    with transaction.atomic():
        Node.objects.select_for_update(no_key=True).get(pk=call.node.pk)
        for allowance, (person, team) in product(allowances, holders):
            row, created = Allowance.objects.get_or_create(
                node=call.node,
                allowance=allowance,
                person=person,
                team=team,
                defaults={"given_by": call.invoker},
            )
            if created:
                event = AllowanceGiven(row.allowance, row.whom)
                record_node_event(call.node, "allowance", event, actor=call.invoker.did)
        # Waiting deployments may now be able to start.
        capacity_freed.send(sender=None, node_id=call.node.pk)


def withdraw_allowances(call: Call, names_and_paths: Sequence[tuple[str, str]], whom: Sequence[str]) -> None:
    """Withdraw allowances from those in `whom`. Running workloads go on, but cannot start again."""
    allowances, holders = _parse_allowance_request(call, names_and_paths, whom)
    with transaction.atomic():
        Node.objects.select_for_update(no_key=True).get(pk=call.node.pk)
        for allowance, (person, team) in product(allowances, holders):
            row = Allowance.objects.filter(
                node=call.node, allowance=allowance, person=person, team=team
            ).first()
            if row is None:
                raise _build_not_allowed_refusal(call.node, allowance, str(person or team or EVERYBODY))
            event = AllowanceWithdrawn(row.allowance, row.whom)
            row.delete()
            record_node_event(call.node, "allowance", event, actor=call.invoker.did)


def set_allowances_for_everybody(node: Node, allowances: Iterable[str], *, by: Identity) -> None:
    """Replace the allowances for everybody by `allowances`. Those of people and teams do not change."""
    wanted = set(allowances)
    with transaction.atomic():
        present = Allowance.objects.filter(FOR_EVERYBODY, node=node)
        present.exclude(allowance__in=wanted).delete()
        for allowance in sorted(wanted - set(present.values_list("allowance", flat=True))):
            Allowance.objects.create(node=node, allowance=allowance, given_by=by)
        capacity_freed.send(sender=None, node_id=node.pk)


def _parse_allowance_request(
    call: Call, names_and_paths: Sequence[tuple[str, str]], whom: Sequence[str]
) -> tuple[list[str], list[tuple[Identity | None, Team | None]]]:
    """Return the allowances, and the person or team of each item of `whom`. Raises Refusal with every error."""
    # An allowance that an earlier release stored can be withdrawn even if this release does not know it.
    stored = set(Allowance.objects.filter(node=call.node).values_list("allowance", flat=True))
    results = [
        (written, ()) if (written := f"{name} {path}".strip()) in stored else parse_allowance(name, path)
        for name, path in names_and_paths
    ]
    reasons = tuple(reason for _, errors in results for reason in errors)
    holders: list[tuple[Identity | None, Team | None]] = []
    if for_guests := [name for name, _ in names_and_paths if name.strip() in FOR_GUESTS]:
        if len(for_guests) == len(names_and_paths):
            whom = whom or [EVERYBODY]
        if {key.strip() for key in whom} != {EVERYBODY}:
            message = f"only guests need the allowance {for_guests[0]}"
            reasons += (Reason("whom", message, "For", hint="give it to everybody (--for everybody)"),)
    for key in whom or [call.invoker.did]:
        try:
            holders.append(_resolve_holder(call.invoker, key.strip()))
        except Refusal as refusal:
            reasons += (Reason("whom", refusal.detail, "For", hint=refusal.hint),)
    if reasons:
        detail = "; ".join(reason.message for reason in reasons)
        raise Refusal("invalid_allowance", detail, status=422, hint=reasons[0].hint, reasons=reasons)
    return list(dict.fromkeys(allowance for allowance, _ in results)), holders


def _resolve_holder(requester: Identity, key: str) -> tuple[Identity | None, Team | None]:
    if key == EVERYBODY:
        return None, None
    if "/" in key:
        return None, get_visible_team(requester, key)
    person = resolve_identity(
        key,
        f"give the name of an account ({DMS} people list), ORGANISATION/TEAM ({DMS} people team list), or everybody",
    )
    if person.kind != Identity.Kind.USER:
        raise Refusal(
            "not_a_person",
            f"{person} is not a person of this site",
            hint="name people or teams with --for; guests need an allowance for everybody (--for everybody)",
        )
    return person, None


def _build_not_allowed_refusal(node: Node, allowance: str, whom: str) -> Refusal:
    rows = Allowance.objects.filter(node=node).select_related("person", "team__organisation")
    existing = "; ".join(str(row) for row in rows[:10]) or "nothing"
    text = f"{node.name} does not allow {allowance} to {whom}"
    reason = Reason("allowance", text, "For", available=existing, hint=f"its allowances: {existing}")
    return Refusal("not_allowed", text, status=409, hint=reason.hint, reasons=(reason,))
