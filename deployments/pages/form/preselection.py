"""How a new form begins: a job runs the person's project, and the size is a smaller one if only that fits now."""

from collections.abc import Iterator
from dataclasses import replace
from typing import Final

from django.http import HttpRequest

from deployments.app_templates.library import FIRST, JOB
from deployments.app_templates.rules import IMAGE
from deployments.machines.messages import PoolRequest
from deployments.machines.views import load_visible_pool
from deployments.pages.form import rules
from deployments.pages.form.draft import RESULTS, DeploymentDraft
from deployments.pages.form.page import PLAN
from deployments.pages.form.summary import DeployFormOptions, DraftPlanner, RecentBids
from node.actors.invocation import can_invoke

FEWER_CORES: Final = (0.5, 0.25)


def preselect_project(draft: DeploymentDraft) -> DeploymentDraft:
    """Return a job without the image and the results that its template has for programs which name none."""
    return draft.with_field_values({IMAGE: "", RESULTS: ""}) if draft.template.name == JOB else draft


def preselect_size(request: HttpRequest, draft: DeploymentDraft) -> DeploymentDraft:
    """Return the draft with the size to preselect. No other site is asked, so a slow one never delays the page."""
    if not rules.list_resource_fields(draft.template) or not can_invoke(draft.owner, PLAN):
        return draft
    if draft.template.name == JOB and _has_gpu(request, draft.pinned):
        return draft.with_size(rules.get_gpu_size(draft.template))
    if draft.values.get("gpus", rules.NO_GPUS) != rules.NO_GPUS:
        return draft
    planner = DraftPlanner(draft.owner, DeployFormOptions(), RecentBids(may_request=False))
    return next(filter(planner.fits_now, _iter_shrinking_drafts(draft)), draft)


def _has_gpu(request: HttpRequest, peer_id: str) -> bool:
    """Say whether a machine has offered a GPU, even one that is busy now. Without `peer_id`, any machine counts."""
    pool = load_visible_pool(request, PoolRequest(ask=False))
    return any(
        machine.gpus for site in pool.sites for machine in site.machines if peer_id in ("", machine.peer_id)
    )


def _iter_shrinking_drafts(draft: DeploymentDraft) -> Iterator[DeploymentDraft]:
    """Yield the draft, and then ever smaller ones. An app keeps its memory and disk, without which it would fail."""
    yield draft
    if draft.template.name == FIRST:
        draft = draft.with_size(rules.TINY_SIZE)
        yield draft
    own_cores = draft.values["cores"]
    for cores in FEWER_CORES:
        if own_cores.replace(".", "", 1).isdecimal() and cores < float(own_cores):
            yield replace(draft.with_field_values({"cores": str(cores)}), size=rules.CUSTOM)
