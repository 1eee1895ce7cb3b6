"""Stores the proofs of a node's firewall, and the decisions of its owner."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from django.conf import settings
from django.db import transaction

from capabilities.models import Identity
from capabilities.rules.product import DMS
from capabilities.rules.refusal import Reason, Refusal
from node.firewall.rules.egress import Proof
from node.firewall.rules.openings import EXAMPLES, read_opening, written
from node.firewall.rules.policy import GUESTS, OPENINGS_MAX, OWN, USUAL
from node.firewall.rules.standing import Standing, State
from node.machine.services.hardware import node_event
from node.machine.signals import freed
from node.models import FirewallRule, Node, Peer
from node.peers.selectors.names import site_name, told_apart
from node.wake import node_queue, wake

LOOK: Final = "workers.tasks.firewall.look"
EVENT: Final = "firewall"
SUBJECTS: Final = f"write {GUESTS}, {OWN}, or the name or DID of a site ({DMS} peers list)"
NAMED_MOST: Final = 5


def record(node: Node, proof: Proof) -> None:
    """Store the result of a proof. The node's own worker calls this, also if its firewall is switched off."""
    if not settings.FIREWALL:
        now = Standing(State.OFF)
    elif proof.holds:
        now = Standing(State.HOLDS, uncovered=tuple(sorted(proof.uncovered)))
    else:
        now = Standing(State.FAILS, proof.detail, proof.hint, tuple(sorted(proof.uncovered)))
    node.firewall = now.document()
    stored = Node.objects.filter(pk=node.pk).values_list("firewall", flat=True)
    if stored.first() == node.firewall:
        return
    with transaction.atomic():
        before = Standing.parse(stored.select_for_update(no_key=True).get(), accepted=False)
        Node.objects.filter(pk=node.pk).update(firewall=node.firewall)
        # The first good news, and a setting that the owner has made before the first start, are no events.
        expected = before.state is State.UNPROVED and now.state is not State.FAILS
        if now.said != before.said and not expected:
            node_event(node, EVENT, f"{now.said}; {now.hint}" if now.hint else now.said)
        if new := [key[:8] for key in now.uncovered if key not in before.uncovered]:
            more = f" and {len(new) - NAMED_MOST} more" if len(new) > NAMED_MOST else ""
            said = f"the firewall does not cover {', '.join(new[:NAMED_MOST])}{more}, which began without it"
            node_event(node, EVENT, f"{said}; {DMS} firewall status has the list")
        if before.state is State.FAILS:
            freed.send(sender=None, node_id=node.pk)


def failure_accept(node: Node, *, accepted: bool, by: Identity) -> None:
    """Let work run without the firewall while that does not hold, or withdraw this."""
    with transaction.atomic():
        locked = Node.objects.select_for_update(no_key=True).get(pk=node.pk)
        if bool(locked.firewall_waived_by) != accepted:
            locked.firewall_waived_by = str(by)[:160] if accepted else ""
            locked.save(update_fields=["firewall_waived_by"])
            said = "accepts" if accepted else "no longer accepts"
            _changed(node, f"{by} {said} that guests reach everything while the firewall does not hold", by)
        node.firewall_waived_by = locked.firewall_waived_by


def rule_change(
    node: Node,
    whom: str,
    *,
    reach: str | None = None,
    allow: Sequence[str] = (),
    withdraw: Sequence[str] = (),
    by: Identity,
) -> None:
    """Change the rule for a subject. An empty `reach` means the usual one, and None leaves it as it is."""
    subject = _subject(node, whom.strip())
    added, removed = _openings(allow, "Allow"), _openings(withdraw, "Withdraw")
    with transaction.atomic():
        Node.objects.select_for_update(no_key=True).get(pk=node.pk)
        row = FirewallRule.objects.filter(node=node, whom=subject).first()
        row = row or FirewallRule(node=node, whom=subject)
        before = (row.reach, row.allowed)
        if unknown := [text for text in removed if text not in row.allowed]:
            said = f"{node.name} does not allow {unknown[0]} for {name_of(subject)}"
            raise _refused("Withdraw", said, f"it allows {', '.join(row.allowed) or 'no address'} for them")
        row.reach = row.reach if reach is None else reach
        row.allowed = [text for text in dict.fromkeys((*row.allowed, *added)) if text not in removed]
        if len(row.allowed) > OPENINGS_MAX:
            said = f"{len(row.allowed)} addresses for {name_of(subject)} are more than {OPENINGS_MAX}"
            raise _refused("Allow", said, "join them into networks, such as 10.1.0.0/16")
        if (row.reach, row.allowed) == before:
            return
        if row.reach or row.allowed:
            row.save()
        else:
            row.delete()
        # Everybody reads the timeline, so only the audit log has the addresses.
        _changed(node, f"{by} has changed the firewall rule for {name_of(subject)}", by)


def name_of(subject: str) -> str:
    """Return a subject of rules as people name it."""
    if subject in USUAL:
        return subject
    name = site_name(subject)
    return told_apart(name, subject) if name in USUAL else name


def _changed(node: Node, text: str, by: Identity) -> None:
    node_event(node, EVENT, text, actor=by.did)
    wake(LOOK, str(node.pk), queue=node_queue(node.pk))
    freed.send(sender=None, node_id=node.pk)


def _subject(node: Node, whom: str) -> str:
    """Return the subject that a text names. The rule of a site that is no longer known can still be removed."""
    if whom in USUAL or FirewallRule.objects.filter(node=node, whom=whom).exists():
        return whom
    found = list(Peer.objects.filter(**{"did" if whom.startswith("did:") else "name": whom})[:2])
    if whom and len(found) == 1:
        return found[0].did
    said = "several known sites are called" if whom and found else "no known site is called"
    raise _refused("For", f"{said} {whom!r}", SUBJECTS)


def _openings(texts: Sequence[str], member: str) -> list[str]:
    found, reasons = [], []
    for text in texts:
        try:
            found.append(written(read_opening(text)))
        except ValueError as fault:
            reasons.append(Reason("firewall", str(fault), member, hint=f"write for example {EXAMPLES}"))
    if reasons:
        detail = "; ".join(reason.message for reason in reasons)
        raise Refusal("invalid_rule", detail, status=422, hint=reasons[0].hint, reasons=tuple(reasons))
    return found


def _refused(member: str, said: str, hint: str) -> Refusal:
    reason = Reason("firewall", said, member, hint=hint)
    return Refusal("invalid_rule", said, status=422, hint=hint, reasons=(reason,))
