"""The messages of an orchestrator about a share, from commit to revert, and what follows from the answers.

A worker claims a share, sends the message that is due and stores the answer; the row tells which message is due next.
Every message may be sent twice: the provider gives the same answer again.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from datetime import datetime, timedelta
from typing import Any
from uuid import UUID

from django.db import transaction

from capabilities.rules.numbers import NUMBERS
from capabilities.rules.refusal import Refusal
from capabilities.rules.version import reaches
from deployments.ensemble.model import Ensemble
from deployments.ensemble.parts import for_release, part_of
from deployments.models import Deployment, Share
from deployments.nodes.services.redeploy import share_abandoned, share_reported
from deployments.placement.services.commit import deadline_of
from deployments.remote.messages import JobState
from deployments.remote.services.grants import ensemble_grant, ensemble_path, ensemble_ungrant
from deployments.remote.services.leases import asked_next, given_up, lease_asked, lease_s
from deployments.remote.services.reports import newest, report_take
from deployments.remote.services.shares import environment_of, ports_told, remote_end
from deployments.remote.volume.selectors import MISSING, as_stored
from deployments.rules import states
from deployments.services.unconfirmed_ends import ends_known, settle
from node.models import Node, Peer
from node.peers.exclusions import CODE as PEER_ENDED
from node.volume.people import COMPARE, PEOPLE_SINCE, person_key
from node.wake import NETWORK, wake
from node.workers.claims import take

State = Share.State
COMMIT, ALLOCATE, REVERT = "/dms/deployment/commit", "/dms/deployment/allocate", "/dms/deployment/revert"
# Codes of refusals that soon pass: the message is sent again.
PASSING = {
    "previous_epoch_ending",
    "rate_limit_exceeded",
    "mailbox_full",
    "request_timeout",
    "volume_mounted",
    "internal_error",
}
# The members that are read of a job's state; a later release may add others.
SAID = ("EnsembleID", "Epoch", "Sequence", "Status", "Reason", "Allocations")
SPEAKS = (State.WANTED, State.ALLOCATING, State.ALLOCATED, State.REVERTING)


@dataclass(frozen=True, slots=True)
class Message:
    """A message that is due: the behavior to call on the site, and its request."""

    behavior: str
    payload: dict[str, Any]


def share_claim(pk: int, now: datetime) -> Share | None:
    """Claim a share for sending messages to its site; return None if another worker has it or nothing is due."""
    token = take(Share.objects.filter(pk=pk, state__in=SPEAKS), now=now, lease_s=NUMBERS.share_lease_s)
    if not token:
        return None
    share = Share.objects.select_related("deployment__orchestrator", "deployment__owner").get(pk=pk)
    share.claim = token
    return share


def share_moved_on(share: Share) -> bool:
    """Say whether a share has another state by now. A worker that was woken for it may have found it claimed."""
    return Share.objects.filter(pk=share.pk).exclude(state=share.state).exists()


def message_due(share: Share, now: datetime) -> Message | None:
    """Return the message to send now, None if there is none."""
    common: dict[str, Any] = {"EnsembleID": share.deployment_id, "Epoch": share.epoch}
    if share.state == State.WANTED:
        return Message(COMMIT, common | _commitment(share, now))
    if share.state == State.ALLOCATING and not given_up(share, now):
        values = environment_of(share.deployment)
        return Message(ALLOCATE, common | {"Environment": values, "LeaseSeconds": lease_s(share)})
    if share.next_at > now:
        return None
    if share.state == State.REVERTING:
        return Message(REVERT, common)
    if share.state == State.ALLOCATED:
        lease = lease_asked(share, now)
        more = {} if lease is None else {"LeaseSeconds": lease}
        return Message(f"{ensemble_path(share.deployment_id)}/state", {"Epoch": share.epoch} | more)
    return None


def _commitment(share: Share, now: datetime) -> dict[str, Any]:
    deployment = share.deployment
    ensemble = Ensemble.from_document(deployment.ensemble)
    known = Node.known.in_bulk(list(share.nodes.values()))
    nodes = {name: known[UUID(key)] for name, key in share.nodes.items()}
    version = Peer.objects.filter(did=share.site).values_list("version", flat=True).first() or ""
    named = {item for name in share.nodes for item in ensemble.nodes[name].allocations}
    part, expected = as_stored(deployment, part_of(ensemble, share.nodes), nodes)
    later = {"Person": person_key(deployment.owner.did, share.site), "Volumes": expected}
    return (later if reaches(version, PEOPLE_SINCE) else {}) | {
        "Nonce": share.epoch,
        "Name": deployment.name,
        "Deadline": deadline_of(deployment, now).isoformat(),
        "Nodes": {name: node.peer_id for name, node in nodes.items()},
        "Ensemble": for_release(part, version).document(),
        "Attempts": {name: count for name, count in deployment.attempts_before.items() if name in named},
    }


def share_answered(share: Share, message: Message, answer: Any, now: datetime) -> None:
    """Store the site's answer; the caller then advances the deployment. Raise Refusal if the answer is invalid."""
    said = _understood(share, message, answer)
    row = Share.objects.filter(pk=share.pk, state=share.state)
    heard = {"heard_at": now, "tries": 0, "trouble": ""}
    with transaction.atomic():
        _lock(share)
        if message.behavior == COMMIT:
            values = {"ports": said["Ports"], "host": str(said.get("Host") or share.host)[:255]}
            row.update(state=State.COMMITTED, **values, **heard)
        elif message.behavior == REVERT:
            report_take(share, said, now)
            if said.get("Status") in states.TERMINAL:
                _ended(share, now)
            else:
                row.update(next_at=now + timedelta(seconds=1), **heard)
        else:
            share_reported(share, said, now)
            row.update(state=State.ALLOCATED, next_at=asked_next(share, now), **heard)
            ensemble_grant(share.site, share.deployment_id)


def _understood(share: Share, message: Message, answer: Any) -> Mapping[str, Any]:
    """Return a site's answer after checking it; raise Refusal `bad_answer` if it cannot be used."""
    try:
        if message.behavior == COMMIT:
            nodes = Ensemble.from_document(share.deployment.ensemble).nodes
            for spec in (nodes[name] for name in share.nodes):
                for name in spec.allocations:
                    ports_told(answer["Ports"], spec, name)
        else:
            JobState.model_validate({name: answer[name] for name in SAID if name in answer})
    except (LookupError, TypeError, ValueError, AttributeError) as fault:
        why = f"its answer cannot be used: {type(fault).__name__}: {fault}"
        raise Refusal("bad_answer", why[:500], status=502) from None
    found: Mapping[str, Any] = answer
    return found


def _lock(share: Share) -> None:
    """Lock the deployment's row before those of its allocations, in the same order as everywhere.

    Raise Interrupted if another worker speaks with the site by now.
    """
    row = Deployment.objects.select_for_update(no_key=True).filter(pk=share.deployment_id)
    row.values_list("pk", flat=True).first()
    if share.claim:
        share.renew(NUMBERS.share_lease_s)


def _ended(share: Share, now: datetime) -> None:
    Share.objects.filter(pk=share.pk).update(
        state=State.ENDED, heard_at=now, tries=0, trouble="", lease_until=None
    )
    if newest(share):
        remote_end(share.deployment, share.site, "stopped")
        ends_known(share.deployment.allocations.filter(node__site=share.site))
        settle(share.deployment_id)
    _ungrant_if_last(share)


def _ungrant_if_last(share: Share) -> None:
    """Revoke the site's right to the ensemble unless it has another share of it."""
    others = Share.objects.filter(deployment=share.deployment, site=share.site)
    if not others.exclude(state__in=(State.ENDED, State.REFUSED)).exists():
        ensemble_ungrant(share.site, share.deployment_id)


def share_refused(share: Share, message: Message, refusal: Refusal, now: datetime) -> None:
    """Store that the site refused a message.

    A refused commit or start ends the share. If the site does not know the job that it should end, the job has ended.
    """
    passing = refusal.code in PASSING and share.tries < NUMBERS.share_commit_tries_max * 5
    if passing:
        share_unreached(share, message, refusal.detail, now, passing=True)
        return
    with transaction.atomic():
        _lock(share)
        if message.behavior == REVERT:
            if refusal.code in {"not_found", "stale_epoch", "not_committed"}:
                _ended(share, now)
            else:
                _later(share, refusal.detail, now, NUMBERS.share_backoff_max_s)
        elif share.state == State.ALLOCATED:
            gone = refusal.code in {"not_found", "stale_epoch", "not_committed", PEER_ENDED}
            _later(share, refusal.detail, now, NUMBERS.share_poll_s, lost=gone)
            if refusal.code == PEER_ENDED:
                share_abandoned(share, refusal.detail)
        else:
            Share.objects.filter(pk=share.pk, state=share.state).update(
                state=State.REFUSED, problem=refusal.problem(), heard_at=now, lease_until=None
            )
            _ungrant_if_last(share)
            if refusal.code == MISSING:
                wake(COMPARE, share.site, queue=NETWORK)


def share_unreached(
    share: Share, message: Message, why: str, now: datetime, *, passing: bool = False
) -> None:
    """Store that the site could not be reached: give a commit up after a few tries, and send other messages again."""
    if message.behavior == COMMIT and not passing and share.tries + 1 >= NUMBERS.share_commit_tries_max:
        share.held().filter(state=share.state).update(
            state=State.REFUSED,
            problem={"detail": f"not reached: {why}"[:1000]},
            trouble=why[:500],
            lease_until=None,
        )
        return
    pause_s = min(NUMBERS.share_backoff_s * 2 ** min(share.tries, 20), NUMBERS.share_backoff_max_s)
    if share.state == State.REVERTING and share.tries < 8:
        pause_s = min(pause_s, 2.0)
    _later(share, why, now, pause_s)


def _later(share: Share, why: str, now: datetime, pause_s: float, *, lost: bool = False) -> None:
    values: dict[str, Any] = {"tries": share.tries + 1, "trouble": why[:500]}
    if lost:
        values["problem"] = {"detail": why[:1000], "lost": True}
    share.held().filter(state=share.state).update(next_at=now + timedelta(seconds=pause_s), **values)
