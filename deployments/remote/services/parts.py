"""The orchestrator's rows of parts: each changed wish raises a generation, and wakes the worker that tells the site.

The caller holds the lock of the deployment's row.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping, Sequence
from datetime import datetime
from uuid import UUID

from django.db.models import F, Q, QuerySet
from django.utils import timezone

from capabilities.rules.refusal import Refusal
from deployments.lifecycle.allocation.services.kept import ASKED
from deployments.lifecycle.version.selectors import wanted_in
from deployments.models import PAUSED, Allocation, Bid, Deployment, Part
from deployments.placement.bids.rules.signed import Terms
from deployments.placement.bids.services.bid_terms import hosts_of
from deployments.placement.bids.services.rounds import changes_parts
from deployments.remote.rules.leases import slack_for
from deployments.remote.rules.offline import merge_offline_limits
from deployments.remote.rules.parts import begins, state_after_wish
from deployments.rules.events import EventKind
from deployments.rules.states import Desired, PartState
from deployments.services.timeline import record
from deployments.spec.ensemble.parts import addresses_of
from deployments.spec.ensemble.workload.model import KEEP, KEEPING_SINCE, UNNAMED
from node.models import Node, Peer
from node.peers.selectors.names import get_site_name
from node.wake import NETWORK_QUEUE, enqueue_on_commit
from node.workers.claims import build_unclaimed_filter

STEP = "workers.tasks.sites.step"
WISH = ("epoch", "whole", "state", "generation", "observed_generation", "next_at")
# The site has ended its job, and knows everything.
SETTLED = Q(state=PartState.ENDED, observed_generation__gte=F("generation"))
SILENCE = ("heard_at", "lost_at", "left_at", "stop_asked_at", "tries", "problem")


def parts_open(
    deployment: Deployment, winners: Mapping[str, Bid], rows: Sequence[Allocation], now: datetime
) -> None:
    """Have the sites of the winning bids commit the new instances `rows`.

    Raise Refusal if one of them has a part already, and cannot change it.
    """
    sites = {bid.node.site: bid for bid in winners.values()}
    for site, bid in sites.items():
        begun = {"epoch": deployment.attempt, "whole": not changes_parts(site)}
        part, new = Part.objects.get_or_create(deployment=deployment, site=site, defaults=begun)
        # A site that has never reported may have a job of a later round, which a restored backup does not know.
        if part.state == PartState.ENDED and (begun["whole"] or not part.sequence):
            Part.objects.filter(pk=part.pk).update(**begun)
        elif not new and part.whole and begun["whole"]:
            raise Refusal("part_is_whole", f"{get_site_name(site)} cannot take a second part", status=409)
        # Work with `redeploy` keeps the usual lease, as its owner counts on that time. A lease never gets shorter.
        quick = begun["whole"] or any(wanted_in(row.version_id)[row.name].redeploy for row in rows)
        if not quick and (slack := slack_for(bid.created_at - bid.request.created_at)) > part.slack:
            Part.objects.filter(pk=part.pk).update(slack=slack)
        terms = (Terms.parse(won.bid.get("Terms") or {}) for won in winners.values() if won.node.site == site)
        limit_s = merge_offline_limits([part.offline_limit_s, *(offer.offline_limit_s for offer in terms)])
        Part.objects.filter(pk=part.pk).update(offline_limit_s=limit_s)
        there = Allocation.objects.filter(pk__in=[row.pk for row in rows if row.node.site == site])
        there.update(host=str(bid.bid["V1"].get("PubAddress") or "").replace("\x00", "")[:255])
        parts_tell(deployment, [site], Desired.HOLD, now, there)


def parts_tell(
    deployment: Deployment,
    sites: Collection[str],
    desired: Desired,
    now: datetime,
    rows: QuerySet[Allocation] | None = None,
) -> None:
    """Raise the generation of these sites' parts. `rows` are the instances whose wish has become `desired`."""
    for part in deployment.parts.filter(site__in=set(sites) - {""}):
        state = PartState(part.state)
        if begins(state, desired):
            part.heard_at, part.lost_at, part.stop_asked_at, part.tries, part.problem = now, None, None, 0, {}
            part.left_at = None
        part.state, part.next_at = state_after_wish(state, desired), now
        part.generation += 1
        part.whole = part.whole and not changes_parts(part.site)
        if part.whole and part.state == PartState.ENDED:
            part.observed_generation = part.generation  # it has let everything go
        part.save(update_fields=[*WISH, *SILENCE])
        if rows is not None:
            rows.filter(node__site=part.site).update(generation=part.generation)
        part_wake(part)


def parts_renew(deployment: Deployment, sites: Collection[str], now: datetime) -> None:
    """Send these sites their parts again, because the plan of the network has changed. No wish changes with it."""
    over = (PartState.REFUSED, PartState.REVERTING, PartState.ENDED)
    for part in deployment.parts.filter(site__in=sites, whole=False).exclude(state__in=over) if sites else ():
        # A site that does not answer is not asked more often for that.
        next_at = part.next_at if part.tries else now
        following = part.generation + 1
        only_plans = not part.behind or part.plan_generation == part.generation
        Part.objects.filter(pk=part.pk).update(
            generation=following, plan_generation=following if only_plans else 0, next_at=next_at
        )
        part_wake(part)


def part_release(deployment: Deployment, site: str, now: datetime) -> None:
    """Begin to end a part; a worker tells its site until that has answered."""
    part = deployment.parts.get(site=site)
    Part.objects.filter(pk=part.pk).update(
        state=PartState.REVERTING,
        generation=part.generation + 1,
        stop_asked_at=now,
        next_at=now,
        tries=max(1, part.tries) if part.lost_at else 0,
    )
    part_wake(part)


def parts_retire(deployments: Sequence[Deployment], now: datetime) -> None:
    """Tell the sites that keep containers or paused jobs of these deleted deployments that they are over."""
    there = (
        Allocation.objects.filter(deployment__in=deployments)
        .exclude(node__site="")
        .exclude(desired=Desired.RETIRE)
    )
    keeping = set(
        there.filter(ASKED | Q(deployment__in=Deployment.objects.filter(PAUSED))).values_list(
            "deployment_id", "node__site"
        )
    )
    for deployment in deployments:
        if sites := {site for key, site in keeping if key == deployment.pk}:
            there.filter(deployment=deployment).update(desired=Desired.RETIRE)
            parts_tell(deployment, sites, Desired.RETIRE, now)
            deployment.parts.filter(site__in=sites).update(stop_asked_at=now)


def part_wake(part: Part) -> None:
    """Wake a worker for the part."""
    enqueue_on_commit(STEP, part.pk, queue=NETWORK_QUEUE)


def parts_ask_end(deployment: Deployment) -> None:
    """Try again now to reach the sites that have not confirmed their stop."""
    rows = deployment.parts.filter(state=PartState.REVERTING)
    rows.update(next_at=timezone.now())
    for part in rows:
        part_wake(part)


def parts_due(now: datetime) -> QuerySet[Part, int]:
    """Return the parts with a message that is due, the longest waiting first."""
    rows = Part.objects.filter(build_unclaimed_filter(now), next_at__lte=now).exclude(SETTLED)
    return rows.order_by("next_at").values_list("pk", flat=True)[:1000]


def instances_of(part: Part) -> QuerySet[Allocation]:
    """Return the instances of a part, also the replaced ones."""
    return Allocation.objects.filter(deployment=part.deployment_id, node__site=part.site)


def note_unkept(deployment: Deployment, rows: QuerySet[Allocation]) -> None:
    """Say on the timeline if a site of an earlier release runs containers that should keep their files."""
    names: dict[str, list[str]] = {}
    for name, site, params in rows.exclude(node__site="").values_list(
        "name", "node__site", "spec__execution__params"
    ):
        if KEEP in params or UNNAMED in params:
            names.setdefault(site, []).append(name)
    for peer in Peer.objects.filter(did__in=list(names)):
        if not peer.has_min_release(KEEPING_SINCE):
            lost = f"a restart of {', '.join(names[peer.did])} loses all files that are not in a named volume"
            record(deployment, EventKind.NOTICE, f"{peer} runs a release before {KEEPING_SINCE}: {lost}")


def environment_of(deployment: Deployment) -> dict[str, str]:
    """Return the environment variables with the addresses of all allocations' public ports."""
    placed = deployment.allocations.exclude(ports=[]).exclude(desired=Desired.RETIRE)
    columns = ("name", "spec__copy_of", "dns_name", "ports", "node_id", "host")
    rows = list(placed.order_by("-name").values_list(*columns))
    own = own_hosts(node_id for *_, node_id, _ in rows)
    ports, hosts, names = {}, {}, {}
    for name, service, dns_name, listed, node_id, host in rows:
        for called in (name, service or name):  # the name of a service means its first copy
            ports[called], hosts[called], names[called] = listed, own.get(node_id, host), dns_name
    return addresses_of(ports, hosts, names)


def own_hosts(nodes: Iterable[UUID]) -> Mapping[UUID, str]:
    """Return the host of the public ports for those of `nodes` that belong to this site."""
    keys = set(nodes)
    return hosts_of(Node.objects.filter(pk__in=keys)) if keys else {}
