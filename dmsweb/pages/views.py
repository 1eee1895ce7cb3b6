"""The overview, and the state in the top bar."""

from datetime import datetime

from django.contrib.auth.decorators import login_required
from django.db.models import Case, Q, When
from django.http import HttpRequest, HttpResponse
from django.shortcuts import render
from django.views.decorators.http import require_safe

from capabilities.caller import get_caller_identity
from capabilities.people.services import list_managed_join_requests
from deployments.arrays.pages.lines import ArrayLine, count_arrays_by_state, list_array_lines
from deployments.arrays.selectors import arrays_visible_to
from deployments.chains.visibility import reveal_predecessors
from deployments.jobs.rules.timeline_text import drop_repeated_events
from deployments.lending.views import build_lending_banner
from deployments.machines.messages import PoolRequest
from deployments.machines.pool_behaviors import POOL
from deployments.machines.views import load_visible_pool
from deployments.models import EXPECTED_TO_RUN, PAUSED, Array, Deployment, DeploymentEvent
from deployments.pages.actions.selection import build_row_actions
from deployments.pages.listing import (
    DeploymentRow,
    build_deployment_rows,
    count_deployments_by_state,
    load_row_progress,
    select_list_columns,
)
from deployments.quotas.views import build_quota_meters
from deployments.rules import states
from deployments.selectors import list_deployments, list_latest_events
from deployments.views import INFO, LIST, NEW
from dmsweb.accounts.roles import get_role_name, load_role_lapse
from dmsweb.pages.context import build_status_bar_context, find_serving_node
from node.actors import invocation
from node.machines.selectors import build_node_meters
from node.selectors import SEES_NODES, node_events_visible_to
from node.workers.selectors import compute_node_state

SHOWN = 8
ONBOARD = "/dms/node/onboarding/onboard"


@require_safe
@login_required
def overview(request: HttpRequest) -> HttpResponse:
    """Show Home: what is free, the person's deployments, the site's machine and the latest events."""
    identity = get_caller_identity(request)
    node = find_serving_node(request)
    may_list = invocation.can_invoke(identity, LIST)
    visible = list_deployments(identity) if may_list else Deployment.objects.none()
    arrays = arrays_visible_to(identity) if may_list else Array.objects.none()
    newest = list_array_lines(
        arrays.order_by(Case(When(ended_at=None, then=0), default=1), "-created_at"), SHOWN
    )
    # The subquery reads two small indexes, where the plain condition would read all rows of the list.
    active = visible.filter(pk__in=Deployment.objects.filter(EXPECTED_TO_RUN).order_by().values("pk"))
    unfinished = list(select_list_columns(active).order_by("-created_at")[:SHOWN])
    if len(unfinished) < SHOWN:
        ended = select_list_columns(visible.filter(~PAUSED, status__in=states.TERMINAL)).order_by(
            "-created_at"
        )
        unfinished += list(ended[: SHOWN - len(unfinished)])
    # Up to half of the events only repeat another.
    lines = list_latest_events(identity, 2 * SHOWN) if invocation.can_invoke(identity, INFO) else []
    reveal_predecessors(identity, [*unfinished, *(line.array for line in newest), *lines])
    # The same queries read the deployments of the table and those that only an event names.
    others = {line.deployment for line in lines} - set(unfinished)
    rows = build_deployment_rows([*unfinished, *others])
    table: list[DeploymentRow | ArrayLine] = [*rows[: len(unfinished)], *newest]
    table = sorted(table, key=_build_sort_key, reverse=True)[:SHOWN]
    counted_arrays = arrays.filter(Q(ended_at=None) | Q(state=states.ArrayState.FAILED))
    counted = Deployment.objects.filter(EXPECTED_TO_RUN | Q(status=states.FAILED)).order_by().values("pk")
    totals = count_deployments_by_state(
        visible.filter(pk__in=counted), count_arrays_by_state(counted_arrays) if newest else {}
    )
    recent: list[object] = [*_list_distinct_events(lines, rows)]
    if node is not None:
        recent += list(node_events_visible_to(identity).filter(node=node).order_by("-at", "-id")[:SHOWN])
    recent.sort(key=lambda event: event.at, reverse=True)  # type: ignore[attr-defined]
    meters = build_node_meters(node) if node else []
    may_onboard = invocation.can_invoke(identity, ONBOARD)
    may_see_machines = invocation.can_invoke(identity, SEES_NODES)
    # The banner explains missing rights, so most people need no query for it.
    has_usual_rights = may_see_machines and invocation.can_invoke(identity, NEW)
    role_lapse = "" if has_usual_rights else load_role_lapse(identity)
    context = {
        "role_lapse": role_lapse,
        "role_name": get_role_name(identity) if role_lapse else "",
        "may_see_machines": may_see_machines,
        "may_see_pool": may_see_machines or invocation.can_invoke(identity, POOL),
        "node": node,
        "node_state": compute_node_state(node),
        "meters": meters,
        "totals": totals,
        "rows": table,
        "row_actions": build_row_actions(identity, table),
        "job_progress": load_row_progress(identity, table),
        "quota": build_quota_meters(identity),
        "events": recent[:SHOWN],
        "join_requests": list_managed_join_requests(identity)[:SHOWN],
        "lending": build_lending_banner(identity, node) if node else None,
        "may_onboard": may_onboard,
        "may_offer": may_onboard and not meters,
        "may_deploy": invocation.can_invoke(identity, NEW),
    }
    return render(request, "pages/overview.html", context)


@require_safe
@login_required
def home_free(request: HttpRequest) -> HttpResponse:
    """Return the sums of the pool. Home fetches them apart, because other sites may be slow to answer."""
    context = {
        "totals": load_visible_pool(request, PoolRequest()).totals,
        "node": find_serving_node(request),
        "live": True,
    }
    return render(request, "node/pool_totals.html", context)


def _list_distinct_events(events: list[DeploymentEvent], rows: list[DeploymentRow]) -> list[DeploymentEvent]:
    """Return the events, newest first, without those that repeat another of their deployment."""
    distinct: set[DeploymentEvent] = set()
    for row in rows:
        timeline = [event for event in reversed(events) if event.deployment_id == row.deployment.pk]
        distinct.update(drop_repeated_events(timeline, has_one_allocation=row.allocations == 1))
    return [event for event in events if event in distinct]


def _build_sort_key(line: DeploymentRow | ArrayLine) -> tuple[bool, datetime]:
    """Put what has not ended first, and among that the newest."""
    if isinstance(line, ArrayLine):
        return not line.array.ended, line.array.created_at
    return line.deployment.expected_to_run, line.deployment.created_at


@require_safe
@login_required
def bar_state(request: HttpRequest) -> HttpResponse:
    """Return the node's state in the bar, the bell and the warning of a missing worker, which live pages fetch."""
    return render(request, "parts/bar_live.html", build_status_bar_context(request))
