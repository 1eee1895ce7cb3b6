"""The orchestrator's shares: open them, add their allocations, and end them.

This module only changes rows. A worker sends the messages that follow from them (`conversation.message_due`).
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from datetime import datetime, timedelta
from typing import Any
from uuid import UUID

from django.db.models import Q, QuerySet
from django.utils import timezone

from capabilities.rules.numbers import NUMBERS
from deployments.bids.rules.request import needed
from deployments.bids.services.bid_terms import hosts_of
from deployments.ensemble import levels
from deployments.ensemble.document import allocation_document
from deployments.ensemble.members.container import KEEPING, KEEPING_SINCE
from deployments.ensemble.model import Ensemble, NodeSpec
from deployments.ensemble.parts import addresses_of, with_environment
from deployments.models import Allocation, Bid, Deployment, Share
from deployments.placement.services.commit import allocation_row, ports_given
from deployments.rules import states
from deployments.rules.outcomes import UNCONFIRMED
from deployments.rules.reasons import Line, complete
from deployments.services.timeline import record
from node.models import Node, Peer
from node.pages.rules.formats import span
from node.peers.selectors.names import site_name
from node.wake import NETWORK, wake
from node.workers.claims import unclaimed

STEP = "workers.tasks.shares.step"
State = Share.State
OPEN = (State.WANTED, State.COMMITTED, State.ALLOCATING, State.ALLOCATED, State.REFUSED)


def shares_open(deployment: Deployment, winners: Mapping[str, Bid]) -> None:
    """Create a share for each site with a winning bid, so that a worker asks the site to commit."""
    by_site: dict[str, dict[str, Bid]] = {}
    for name, bid in winners.items():
        by_site.setdefault(bid.node.site, {})[name] = bid
    for site, bids in by_site.items():
        share, _ = Share.objects.get_or_create(
            deployment=deployment,
            site=site,
            epoch=deployment.attempt,
            defaults={
                "nodes": {name: str(bid.node_id) for name, bid in bids.items()},
                "host": next((str(bid.bid["V1"].get("PubAddress") or "") for bid in bids.values()), "")[:255],
            },
        )
        share_wake(share)


def may_have(deployment: Deployment) -> bool:
    """Say whether the deployment may have shares. Only a row with the annotation `shared` can rule them out."""
    return bool(getattr(deployment, "shared", True))


def of_round(deployment: Deployment) -> list[Share]:
    """Return the shares of the deployment's current round."""
    if not may_have(deployment):
        return []
    return list(Share.objects.filter(deployment=deployment, epoch=deployment.attempt).order_by("pk"))


def share_wake(share: Share) -> None:
    """Wake a worker for the share."""
    wake(STEP, share.pk, queue=NETWORK)


def shares_ask(deployment: Deployment) -> None:
    """Ask each site now for its job's state; the request also gives it its new lease."""
    rows = Share.objects.filter(deployment=deployment, state=State.ALLOCATED)
    rows.update(next_at=timezone.now())
    for share in rows:
        share_wake(share)


def shares_allocate(deployment: Deployment, ensemble: Ensemble, shares: Iterable[Share]) -> None:
    """Store the allocations of all shares, give each the addresses of the others, and have the sites start them."""
    depth = levels(ensemble)
    listed = list(shares)
    nodes = Node.known.select_related("identity").in_bulk(
        [key for share in listed for key in share.nodes.values()]
    )
    by_key = {str(key): node for key, node in nodes.items()}
    rows = []
    for share in listed:
        for node_name, key in share.nodes.items():
            spec = ensemble.nodes[node_name]
            for name in spec.allocations:
                item = ensemble.allocations[name]
                ports = ports_told(share.ports, spec, name)
                row = allocation_row(
                    deployment, by_key[key], spec, item, depth[name], ports, needed(item.resources)
                )
                row.start_wanted = True
                rows.append(row)
    Allocation.objects.bulk_create(rows)
    tell_addresses(deployment, ensemble)
    for share in listed:
        _note_unkept(deployment, share, [row for row in rows if row.node.site == share.site])
        # Count the site's silence from now on: it had no messages while the other sites committed.
        now = timezone.now()
        Share.objects.filter(pk=share.pk, state=State.COMMITTED).update(
            state=State.ALLOCATING, next_at=now, heard_at=now
        )
        share_wake(share)


def _note_unkept(deployment: Deployment, share: Share, rows: Iterable[Allocation]) -> None:
    """Say on the timeline if a site of an earlier release runs containers that should keep their files."""
    names = [row.name for row in rows if KEEPING & row.spec["execution"]["params"].keys()]
    peer = Peer.objects.filter(did=share.site).first() if names else None
    if peer is not None and not peer.reaches(KEEPING_SINCE):
        lost = f"a restart of {', '.join(names)} loses all files that are not in a named volume"
        record(deployment, "notice", f"{peer} runs a release before {KEEPING_SINCE}: {lost}")


def ports_told(told: Mapping[str, Any], spec: NodeSpec, name: str) -> list[dict[str, Any]]:
    """Return an allocation's ports from its site's answer; raise LookupError, TypeError or ValueError if invalid."""
    return ports_given(spec, name, [int(port["public"]) for port in told.get(name, ())])


def tell_addresses(deployment: Deployment, ensemble: Ensemble) -> None:
    """Give the allocations on this site's nodes the addresses of the others; shares do so for those on other sites."""
    values = environment_of(deployment)
    if not values:
        return
    for row in deployment.allocations.filter(node__site="", start_wanted=False):
        spec = allocation_document(with_environment(ensemble.allocations[row.name], values))
        Allocation.objects.filter(pk=row.pk).update(spec=row.spec | spec)


def environment_of(deployment: Deployment) -> dict[str, str]:
    """Return the environment variables with the addresses of all allocations' public ports."""
    rows = list(deployment.allocations.exclude(ports=[]).values_list("name", "ports", "node_id"))
    if not rows:
        return {}
    places = {name: node_id for name, _, node_id in rows}
    return addresses_of({name: ports for name, ports, _ in rows}, hosts_told(deployment, places))


def hosts_told(deployment: Deployment, places: Mapping[str, UUID]) -> dict[str, str]:
    """Return the host of each allocation's public ports, by name, empty if unknown; `places` has each one's node."""
    own = hosts_of(Node.objects.filter(pk__in=set(places.values())))
    hosts = {name: own.get(node_id, "") for name, node_id in places.items()}
    for share in Share.objects.filter(deployment=deployment, state__in=OPEN).order_by("epoch"):
        here = {name for name, node_id in places.items() if str(node_id) in share.nodes.values()}
        hosts |= {name: _host_told(share, name) for name in here}
    return hosts


def _host_told(share: Share, name: str) -> str:
    """Return the host of an allocation's public ports from its site's answer: that of its node, else of the site."""
    told: Mapping[str, Any] = next(iter(share.ports.get(name, ())), {})
    return str(told.get("host") or share.host)[:255]


def shares_take_back(deployment: Deployment, *, epoch: int | None = None) -> None:
    """Begin to end all open shares in any state; a worker sends the message until the sites have answered."""
    now = timezone.now()
    rows = Share.objects.filter(deployment=deployment, state__in=OPEN)
    if epoch is not None:
        rows = rows.filter(epoch=epoch)
    keys = list(rows.values_list("pk", flat=True))
    if not keys:
        return
    # A site that was not told to start has nothing that could still run.
    rows.filter(pk__in=keys, state=State.COMMITTED).update(ports={})
    rows.filter(pk__in=keys).update(state=State.REVERTING, stop_asked_at=now, next_at=now, tries=0)
    for key in keys:
        wake(STEP, key, queue=NETWORK)


def shares_ask_end(deployment: Deployment) -> None:
    """Try again now to reach the sites that have not confirmed their stop."""
    rows = Share.objects.filter(deployment=deployment, state=State.REVERTING)
    rows.update(next_at=timezone.now())
    for share in rows:
        share_wake(share)


def still_ending(
    deployment: Deployment, now: datetime, unreachable_s: float = NUMBERS.share_stop_unreachable_s
) -> QuerySet[Share]:
    """Return the shares whose end is still awaited: for a limited time, and for less if the site cannot be reached."""
    gone = Q(tries__gt=0, stop_asked_at__lt=now - timedelta(seconds=unreachable_s))
    gone |= Q(stop_asked_at__lt=now - timedelta(seconds=NUMBERS.share_stop_max_s))
    return Share.objects.filter(deployment=deployment, state=State.REVERTING).exclude(gone)


def may_run(deployment: Deployment, now: datetime) -> bool:
    """Return whether a site may still run a share that should have ended.

    That is so if the site has not confirmed the end, and its lease and the time to stop may not be over.
    """
    ending = still_ending(deployment, now, NUMBERS.share_lost_s + NUMBERS.share_ask_timeout_s)
    # Skip lost shares and shares without a commit: nothing of them can still run.
    return may_have(deployment) and ending.filter(lost_at=None).exclude(ports={}).exists()


def remote_end(deployment: Deployment, site: str, detail: str, reason: str = "stopped") -> None:
    """Note that a site's part of the deployment has ended; with reason `unconfirmed`, that its end is not awaited."""
    rows = Allocation.objects.filter(deployment=deployment, node__site=site)
    left = rows.exclude(status__in=states.ALLOCATION_TERMINAL)
    keys = list(left.values_list("pk", flat=True))
    Allocation.objects.filter(pk__in=keys).update(
        status=Allocation.Status.TERMINATED,
        reason=reason,
        detail=detail[:1000],
        ended_at=timezone.now(),
        progress="",
    )


def unconfirmed_end(deployment: Deployment) -> None:
    """Continue a shutdown without the sites that have not confirmed it; a worker still sends them the message."""
    for share in Share.objects.filter(deployment=deployment, state=State.REVERTING):
        name = site_name(share.site)
        text = f"{name} could not be reached ({share.trouble}): it will be told to stop as soon as it answers"
        if not share.tries:
            text = (
                f"{name} has not stopped its part within {span(NUMBERS.share_stop_max_s)}: it is asked again"
            )
        remote_end(deployment, share.site, text, UNCONFIRMED)
        record(deployment, "shutdown", text, site=share.site)


def refusal_lines(shares: Iterable[Share]) -> list[Line]:
    """Return why sites refused to keep their bids, as reasons."""
    found = []
    for share in shares:
        name = site_name(share.site)
        listed = share.problem.get("errors") or [
            {"check": "commit", "message": share.problem.get("detail", "")}
        ]
        subject = ", ".join(share.nodes)
        found += [complete({"subject": subject} | _texts(item) | {"peer": name}) for item in listed]
    return found


def _texts(item: Any) -> dict[str, str]:
    return {str(key): str(value) for key, value in item.items()} if isinstance(item, dict) else {}


def shares_due(now: datetime) -> QuerySet[Share, int]:
    """Return the shares with a message that is due, the longest waiting first."""
    rows = Share.objects.exclude(state__in=(State.ENDED, State.REFUSED)).filter(next_at__lte=now)
    free = rows.filter(unclaimed(now))
    return free.order_by("next_at").values_list("pk", flat=True)[:1000]
