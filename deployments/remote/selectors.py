"""Queries for the page of jobs: what runs on this site's nodes, for whom, since when, and which right allows it."""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field
from datetime import datetime

from django.db.models import Q, QuerySet

from capabilities.audit.selectors import load_names_by_did
from capabilities.models import Identity
from capabilities.rules.times import ns_to_datetime
from capabilities.selectors import select_token_by_key
from capabilities.services import get_did_suffix, is_root
from capabilities.token.rules.access_check import AccessCheckResult
from deployments.models import Allocation, Part
from deployments.rules import states
from deployments.rules.paths import PART
from deployments.selectors import allocations_visible_to
from node.peers.selectors.names import SiteNames
from node.permissions import site_access

NEW = "/dms/node/deployment/new"
SHOWN = 200


@dataclass(slots=True)
class JobSummary:
    """The allocations of one deployment on one node.

    `site` is the name of the orchestrator if it is another site. `allowed`, `by` and `until` tell whether the owner
    still has the right to run them, what that right rests on, and when it ends.
    """

    first: Allocation
    allocations: list[Allocation] = field(default_factory=list)
    allowed: bool = True
    by: str = ""
    until: datetime | None = None
    site: str = ""

    @property
    def since(self) -> datetime:
        """When the first of the allocations was created."""
        return min(row.created_at for row in self.allocations)


def list_running_jobs(identity: Identity) -> list[JobSummary]:
    """Return what runs on the site's nodes, newest first, each with the right that allows it."""
    rows = (
        allocations_visible_to(identity)
        .filter(node__site="")
        .exclude(status__in=states.ALLOCATION_TERMINAL)
        .select_related("deployment", "owner", "node")
        .defer("spec")
        .order_by("-created_at", "id")[: SHOWN * 5]
    )
    by_node: dict[tuple[str, str], JobSummary] = {}
    for row in rows:
        by_node.setdefault((row.deployment_id, str(row.node_id)), JobSummary(row)).allocations.append(row)
    summaries = list(by_node.values())[:SHOWN]
    names = SiteNames()
    for job in summaries:
        job.site = names.name(job.first.deployment.site)
    _annotate_rights(summaries)
    return summaries


def _annotate_rights(summaries: Iterable[JobSummary]) -> None:
    """Fill in the right of each job's owner as it is now; look it up once for each owner."""
    rights: dict[tuple[int, bool], tuple[bool, str, datetime | None]] = {}
    for job in summaries:
        owner, foreign = job.first.owner, bool(job.first.deployment.site)
        if (owner.pk, foreign) not in rights:
            rights[owner.pk, foreign] = _load_right(owner, foreign=foreign)
        job.allowed, job.by, job.until = rights[owner.pk, foreign]


def check_commit_right(site: str) -> AccessCheckResult:
    """Say whether another site may have work committed here."""
    return site_access.evaluate_site_access(site, PART, site_access.list_known_delegations(site))


def _load_right(owner: Identity, *, foreign: bool) -> tuple[bool, str, datetime | None]:
    if is_root(owner):
        return True, "administrator rights", None
    decision = (
        check_commit_right(owner.did)
        if foreign
        else site_access.evaluate_site_access(owner.did, NEW, site_access.list_known_delegations(owner.did))
    )
    if not decision.allowed:
        return False, "no valid token", None
    if row := select_token_by_key(decision.chain[0].key).first():
        return True, f"token {row.pk}", row.expires_at
    root = decision.chain[-1].issuer
    name = load_names_by_did([root]).get(root, get_did_suffix(root))
    return (
        True,
        f"a token from {name}, which came with the request",
        ns_to_datetime(decision.chain[0].expires_ns),
    )


def list_sites_with_lost_parts() -> QuerySet[Part, str]:
    """Return the DIDs of the sites that have gone silent with work of this one."""
    lost = Part.objects.exclude(lost_at=None).exclude(state=states.PartState.ENDED)
    return lost.order_by().values_list("site", flat=True).distinct()


def group_part_instances_by_node(parts: Sequence[Part]) -> dict[int, dict[str, list[Allocation]]]:
    """Return the instances that each part has now, by their ensemble nodes."""
    by_part: dict[int, dict[str, list[Allocation]]] = {part.pk: {} for part in parts}
    keys = {(part.deployment_id, part.site): part.pk for part in parts}
    rows = Allocation.objects.filter(deployment__in={part.deployment_id for part in parts}).exclude(
        node__site=""
    )
    kept = rows.filter(Q(current=True) | ~Q(desired=states.Desired.RETIRE)).select_related("node")
    for row in kept.only("deployment", "ensemble_node", "name", "ports", "host", "node__site"):
        if (key := keys.get((row.deployment_id, row.node.site))) is not None:
            by_part[key].setdefault(row.ensemble_node, []).append(row)
    return by_part
