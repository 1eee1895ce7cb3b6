"""Stores the proofs of a node's firewall, and the decisions of its owner."""

from collections.abc import Sequence
from typing import Final

from django.conf import settings
from django.db import transaction

from capabilities.models import Identity
from capabilities.rules.product import DMS
from capabilities.rules.refusal import Reason, Refusal
from capabilities.rules.statements import Statement
from node.firewall.rules.policy import (
    DEFAULT_REACH,
    EXAMPLES,
    GUESTS,
    OPENINGS_MAX,
    OWN,
    FirewallVerification,
    format_opening,
    parse_opening,
)
from node.firewall.rules.standing import FirewallStatus, State
from node.guests.agreement_selectors import find_guest_agreement
from node.machines.services.hardware import record_node_event
from node.machines.signals import capacity_freed
from node.models import FirewallRule, Node
from node.peers.selectors.machines import find_site
from node.peers.selectors.names import disambiguate_site_name, get_site_name
from node.statements import (
    FirewallMissesWork,
    FirewallRuleChanged,
    FirewallTested,
    FirewallWaiverChanged,
)
from node.wake import enqueue_on_commit, format_node_queue

CHECK_TASK: Final = "workers.tasks.firewall.look"
EVENT: Final = "firewall"
SUBJECTS: Final = f"write {GUESTS}, {OWN}, or the name or DID of one guest ({DMS} machines peers list)"


def record_firewall_verification(node: Node, verification: FirewallVerification) -> None:
    """Store the result of a proof. The node's own worker calls this, also if its firewall is switched off."""
    if not settings.FIREWALL:
        current = FirewallStatus(State.OFF)
    elif verification.holds:
        current = FirewallStatus(State.HOLDS, uncovered=tuple(sorted(verification.uncovered)))
    else:
        current = FirewallStatus(
            State.FAILS, verification.detail, verification.hint, tuple(sorted(verification.uncovered))
        )
    node.firewall = current.document()
    stored = Node.objects.filter(pk=node.pk).values_list("firewall", flat=True)
    if stored.first() == node.firewall:
        return
    with transaction.atomic():
        before = FirewallStatus.parse(stored.select_for_update(no_key=True).get(), accepted=False)
        Node.objects.filter(pk=node.pk).update(firewall=node.firewall)
        # The first good news, and a setting that the owner has made before the first start, are no events.
        expected = before.state is State.UNPROVED and current.state is not State.FAILS
        if (current.state, current.detail) != (before.state, before.detail) and not expected:
            record_node_event(node, EVENT, FirewallTested(current.state, current.detail, current.hint))
        if newly_uncovered := tuple(key for key in current.uncovered if key not in before.uncovered):
            record_node_event(node, EVENT, FirewallMissesWork(newly_uncovered))
        if before.state is State.FAILS:
            capacity_freed.send(sender=None, node_id=node.pk)


def set_firewall_waiver(node: Node, *, accepted: bool, by: Identity) -> None:
    """Let work run without the firewall while that does not hold, or withdraw this."""
    with transaction.atomic():
        locked = Node.objects.select_for_update(no_key=True).get(pk=node.pk)
        if bool(locked.firewall_waived_by) != accepted:
            locked.firewall_waived_by = str(by)[:160] if accepted else ""
            locked.save(update_fields=["firewall_waived_by"])
            _announce_change(node, FirewallWaiverChanged(str(by), accepted), by)
        node.firewall_waived_by = locked.firewall_waived_by


def update_firewall_rule(
    node: Node,
    whom: str,
    *,
    reach: str | None = None,
    allow: Sequence[str] = (),
    withdraw: Sequence[str] = (),
    by: Identity,
) -> None:
    """Change the rule for a subject. An empty `reach` means the usual one, and None leaves it as it is."""
    subject = _resolve_subject(node, whom.strip())
    added, removed = _normalize_openings(allow, "Allow"), _normalize_openings(withdraw, "Withdraw")
    with transaction.atomic():
        Node.objects.select_for_update(no_key=True).get(pk=node.pk)
        row = FirewallRule.objects.filter(node=node, whom=subject).first()
        row = row or FirewallRule(node=node, whom=subject)
        before = (row.reach, row.allowed)
        if unknown := [text for text in removed if text not in row.allowed]:
            message = f"{node.name} does not allow {unknown[0]} for {format_rule_subject(subject)}"
            raise _build_rule_refusal(
                "Withdraw", message, f"it allows {', '.join(row.allowed) or 'no address'} for them"
            )
        row.reach = row.reach if reach is None else reach
        row.allowed = [text for text in dict.fromkeys((*row.allowed, *added)) if text not in removed]
        if len(row.allowed) > OPENINGS_MAX:
            message = f"{len(row.allowed)} addresses for {format_rule_subject(subject)} are more than {OPENINGS_MAX}"
            raise _build_rule_refusal("Allow", message, "join them into networks, such as 10.1.0.0/16")
        if (row.reach, row.allowed) == before:
            return
        if row.reach or row.allowed:
            row.save()
        else:
            row.delete()
        _announce_change(node, FirewallRuleChanged(str(by), format_rule_subject(subject)), by)


def format_rule_subject(subject: str) -> str:
    """Return a subject of rules as people name it."""
    if subject in DEFAULT_REACH:
        return subject
    name = get_site_name(subject)
    return disambiguate_site_name(name, subject) if name in DEFAULT_REACH else name


def _announce_change(node: Node, event: Statement, by: Identity) -> None:
    record_node_event(node, EVENT, event, actor=by.did)
    enqueue_on_commit(CHECK_TASK, str(node.pk), queue=format_node_queue(node.pk))
    capacity_freed.send(sender=None, node_id=node.pk)


def _resolve_subject(node: Node, whom: str) -> str:
    """Return the subject that a text names. The rule of a site that is no longer known can still be removed."""
    if whom in DEFAULT_REACH or FirewallRule.objects.filter(node=node, whom=whom).exists():
        return whom
    try:
        if agreement := find_guest_agreement(whom):
            return agreement.identity.did
        site = find_site(whom)
    except Refusal as ambiguity:
        raise _build_rule_refusal("For", ambiguity.detail, ambiguity.hint) from None
    if site is None:
        raise _build_rule_refusal("For", f"no known site or guest account is called {whom!r}", SUBJECTS)
    return site.did


def _normalize_openings(texts: Sequence[str], field: str) -> list[str]:
    openings, reasons = [], []
    for text in texts:
        try:
            openings.append(format_opening(parse_opening(text)))
        except ValueError as error:
            reasons.append(Reason("firewall", str(error), field, hint=f"write for example {EXAMPLES}"))
    if reasons:
        detail = "; ".join(reason.message for reason in reasons)
        raise Refusal("invalid_rule", detail, status=422, hint=reasons[0].hint, reasons=tuple(reasons))
    return openings


def _build_rule_refusal(field: str, message: str, hint: str) -> Refusal:
    reason = Reason("firewall", message, field, hint=hint)
    return Refusal("invalid_rule", message, status=422, hint=hint, reasons=(reason,))
