"""The pages "Change", "Continue", "Versions" and "Roll back". A text is not applied before its review was shown."""

from contextlib import suppress
from dataclasses import replace

from django.contrib import messages
from django.contrib.auth.decorators import login_required
from django.core.exceptions import PermissionDenied
from django.core.paginator import Paginator
from django.http import Http404, HttpRequest, HttpResponse
from django.shortcuts import get_object_or_404, redirect, render
from django.views.decorators.http import require_http_methods, require_POST, require_safe

from capabilities.caller import get_caller_identity
from capabilities.rules.legacy_text import is_translated_from_compose
from capabilities.rules.refusal import Refusal
from deployments.allowances.views import grant_posted_allowances, list_grantable_from_source
from deployments.consent.views import accept_posted_sites
from deployments.costs.price_forms import format_shown_price, require_shown_price
from deployments.costs.views.prices import invoke_with_answers
from deployments.ensemble.parse import parse_ensemble
from deployments.formats.attached_compose_file import attach_compose_file
from deployments.models import Deployment, Version
from deployments.pages.editor import convert_to_ensemble_text, list_editor_problems
from deployments.pages.tabs.header import DeploymentHeader
from deployments.rules.overrides import list_edited_settings
from deployments.selectors import describe_access_denial, visible_to
from deployments.updates import selectors
from deployments.updates.messages import NUMBER_MAX, ChangePlanResponse
from deployments.updates.pages.compose_text import ComposeEditor, express_version_as_compose
from deployments.updates.pages.corrected_files import UnfinishedJob
from deployments.updates.pages.forms import (
    ServiceForm,
    apply_service_forms,
    bind_service_forms,
    build_service_forms,
)
from deployments.updates.pages.review import (
    VersionDraft,
    group_difference_lines,
    list_allocations_with_gap,
    rebase_draft,
)
from deployments.updates.rules.text_diff import TextDifference, compute_text_difference
from deployments.updates.selectors import UPDATE
from deployments.versions.selectors import load_version_ensemble
from deployments.versions.services import compute_next_version_number
from node.pages.requests import (
    flash_refusals,
    invoke_as_user,
    invoke_as_user_typed,
    require_page_capabilities,
)
from node.profile.rules.money import ABOVE_LIMIT, HourlyTotal, Money

HISTORY, DIFFERENCE = "/dms/node/deployment/info/history", "/dms/node/deployment/info/difference"
ROLLBACK = f"{UPDATE}/rollback"
CONFLICT = "version_conflict"
UPDATE_ACTS = {"promote": "The update goes on.", "cancel": "It is cancelled, and the deployment goes back."}
VERSIONS_SHOWN = 25
RECENT_SHOWN = 5


def get_permitted_deployment(request: HttpRequest, pk: str, path: str) -> Deployment:
    """Return a deployment of this site on which the person may invoke the behavior `path`."""
    require_page_capabilities(request, path)
    identity = get_caller_identity(request)
    deployment = get_object_or_404(visible_to(identity).filter(site=""), pk=pk)
    if reason := describe_access_denial(identity, deployment, path):
        raise PermissionDenied(f"You may not do this with {deployment.name}: {reason}.")
    return deployment


@require_http_methods(["GET", "HEAD", "POST"])
@login_required
def deployment_change(request: HttpRequest, pk: str) -> HttpResponse:
    """Show form and text of the next version. A POST reviews it, applies it, or comes back to it."""
    deployment = get_permitted_deployment(request, pk, UPDATE)
    if request.method != "POST":
        version = _find_requested_version(deployment, request.GET.get("from")) or deployment.version
        compose_file = "" if "translation" in request.GET else express_version_as_compose(version)
        draft = VersionDraft(version.source, deployment.version.number, compose_file=compose_file)
        return _render_editor(request, deployment, draft)
    text = request.POST.get("source", "").replace("\r\n", "\n")
    draft = VersionDraft(text, _parse_version_number(request.POST.get("base")) or deployment.version.number)
    if "edit" in request.POST:
        return _render_editor(request, deployment, draft)
    bound_forms, editor = bind_service_forms(request.POST), ComposeEditor(deployment.version)
    try:
        grant_posted_allowances(request, deployment.owner)
        accept_posted_sites(request)
        translation = editor.translate(text)
        edited = apply_service_forms(translation, bound_forms)
        if edited is None:
            return _render_editor(request, deployment, draft, forms=bound_forms)
        compose_file = "" if translation == text else editor.express_as_compose(edited, text)
        draft = VersionDraft(edited, draft.base, compose_file=compose_file)
        refusal = None
        if "apply" in request.POST:
            refusal = _apply(request, deployment, UPDATE, _build_payload(deployment, draft))
            if refusal is None:
                return redirect("deployment", pk=pk)
            deployment.refresh_from_db()
        draft = rebase_draft(deployment, draft)
        if draft.overtaken and compose_file:
            draft = replace(draft, compose_file=editor.express_as_compose(draft.text, compose_file))
        return _render_review(request, deployment, draft, _build_payload(deployment, draft), refusal)
    except Refusal as error:
        # The editor begins from the same base, so that the next review names what has overtaken it.
        return _render_editor(
            request, deployment, VersionDraft(draft.shown, draft.since or draft.base), refusal=error
        )


@require_http_methods(["GET", "HEAD", "POST"])
@login_required
def deployment_continue(request: HttpRequest, pk: str) -> HttpResponse:
    """Ask for the corrected folder of a job. A POST continues the job in it, as the same `run` does."""
    deployment = get_permitted_deployment(request, pk, UPDATE)
    if (job := UnfinishedJob.find(deployment)) is None:
        messages.info(request, "Only a job with a folder can continue, after it has failed or was stopped.")
        return redirect("deployment", pk=pk)
    refusal = None
    if request.method == "POST":
        try:
            text = job.replace_folder(get_caller_identity(request), request.POST.get("folder", ""))
            payload: dict[str, object] = {"Ensemble": text}
            if (refusal := _apply(request, deployment, UPDATE, payload)) is None:
                return redirect("deployment", pk=pk)
            # The review asks about a price, and for the consent to another site.
            return _render_review(
                request, deployment, VersionDraft(text, deployment.version.number), payload, refusal
            )
        except Refusal as error:
            refusal = error
    head = DeploymentHeader(request, deployment, "change", alone=True)
    context = {"it": deployment, "head": head, "job": job, "refusal": refusal}
    return render(request, "updates/continue.html", context, status=refusal.status if refusal else 200)


@require_http_methods(["GET", "HEAD", "POST"])
@login_required
def deployment_rollback(request: HttpRequest, pk: str, number: int) -> HttpResponse:
    """Review the way back to a version. A POST goes back."""
    deployment = get_permitted_deployment(request, pk, ROLLBACK)
    version = _find_requested_version(deployment, str(number)) or deployment.version
    refusal = None
    if "accept" in request.POST:
        with flash_refusals(request):
            accept_posted_sites(request)
    elif request.method == "POST":
        refusal = _apply(request, deployment, ROLLBACK, {"To": version.number})
        if refusal is None:
            return redirect("deployment", pk=pk)
        deployment.refresh_from_db()
    with flash_refusals(request):
        draft = _build_draft(deployment, version)
        return _render_review(request, deployment, draft, {"To": version.number}, refusal)
    return redirect("deployment-versions", pk=pk)


@require_POST
@login_required
def deployment_update(request: HttpRequest, pk: str) -> HttpResponse:
    """Promote or cancel the update that the page has shown."""
    deployment = get_object_or_404(visible_to(get_caller_identity(request)), pk=pk)
    act, shown = request.POST.get("act", ""), _parse_version_number(request.POST.get("version"))
    with flash_refusals(request):
        if act not in UPDATE_ACTS:
            raise Refusal("invalid_request", f"there is no action {act[:20]!r}", hint="promote or cancel")
        course = selectors.find_active_update(deployment)
        if course is not None and shown not in (None, course.version):
            raise Refusal(
                CONFLICT, f"the update is one to version {course.version} by now", hint="Look at it first."
            )
        invoke_as_user(request, f"{UPDATE}/{act}", {"ID": deployment.pk})
        messages.info(request, UPDATE_ACTS[act])
    return redirect("deployment", pk=pk)


@require_safe
@login_required
def deployment_versions(request: HttpRequest, pk: str) -> HttpResponse:
    """Show the history, and the difference between two versions; by default, what the wanted one has changed."""
    deployment, identity = get_permitted_deployment(request, pk, HISTORY), get_caller_identity(request)
    require_page_capabilities(request, DIFFERENCE)
    versions = deployment.versions.order_by("-number")
    page = Paginator(selectors.defer_version_documents(versions), VERSIONS_SHOWN).get_page(
        request.GET.get("page")
    )
    after = _find_requested_version(deployment, request.GET.get("after")) or deployment.version
    before = _find_requested_version(
        deployment, request.GET.get("before")
    ) or selectors.find_comparison_version(after)
    difference = selectors.diff_versions(identity, before, after)
    readable = all(selectors.may_read_version(identity, version) for version in (before, after) if version)
    context = {
        "it": deployment,
        "head": DeploymentHeader(request, deployment, "versions"),
        "page": page,
        "entries": selectors.build_history_entries(page.object_list),
        "numbers": list(versions.values_list("number", flat=True)),
        "before": before,
        "after": after,
        "difference": difference,
        "lines": group_difference_lines(difference),
        "text": _diff_texts(before, _build_draft(deployment, after)) if readable else None,
    }
    return render(request, "updates/versions.html", context)


def _apply(
    request: HttpRequest, deployment: Deployment, path: str, payload: dict[str, object]
) -> Refusal | None:
    """Invoke a behavior that makes a version, with the options of the review. Return why it has not."""
    form = request.POST
    options = {
        "EnsembleID" if path == UPDATE else "ID": deployment.pk,
        "Note": form.get("note", "").strip(),
        "BaseVersion": _parse_version_number(form.get("base")),
        "Canary": int(bool(form.get("canary"))),
        "Resume": bool(form.get("resume")),
    }
    try:
        require_shown_price(request, lambda: _get_charged_price(_fetch_plan(request, deployment, payload)))
        response = invoke_with_answers(request, path, payload | options)
    except Refusal as refusal:
        return refusal
    if not response["Changed"]:
        messages.info(request, f"Nothing differs: {deployment.name} stays at version {response['Version']}.")
    return None


def _fetch_plan(
    request: HttpRequest, deployment: Deployment, payload: dict[str, object]
) -> ChangePlanResponse:
    plan = invoke_as_user_typed(request, f"{UPDATE}/plan", {"ID": deployment.pk} | payload)
    assert isinstance(plan, ChangePlanResponse)
    return plan


def _get_charged_price(plan: ChangePlanResponse) -> HourlyTotal:
    """Return the price after a change. The machines of this site cost its people nothing."""
    amounts = plan.price_after.get("amounts", []) if plan.lent else []
    return HourlyTotal(tuple(map(Money.parse, amounts)))


def _build_payload(deployment: Deployment, draft: VersionDraft) -> dict[str, object]:
    """Return the request for a draft. The editor shows what options have chosen, so an edit there replaces that."""
    before, after = (
        parse_ensemble(text, stored=True).ensemble for text in (deployment.version.source, draft.text)
    )
    edited = list_edited_settings(before, after) if before and after else []
    return {"Ensemble": attach_compose_file(draft.text, draft.compose_file), "Reset": edited}


def _render_review(
    request: HttpRequest,
    deployment: Deployment,
    draft: VersionDraft,
    payload: dict[str, object],
    refusal: Refusal | None,
) -> HttpResponse:
    plan = _fetch_plan(request, deployment, payload)
    lines = group_difference_lines(plan.difference)
    wanted = load_version_ensemble(deployment.version_id).allocations
    recent = selectors.defer_version_documents(deployment.versions.order_by("-number"))[:RECENT_SHOWN]
    # The review says these two in its own words.
    is_explained = refusal and (refusal.code == ABOVE_LIMIT or (refusal.code == CONFLICT and draft.overtaken))
    context = {
        "it": deployment,
        "head": DeploymentHeader(request, deployment, "change", alone=True),
        "draft": draft,
        "plan": plan,
        "shown_price": format_shown_price(_get_charged_price(plan)),
        "rollback_to": payload.get("To"),
        "number": compute_next_version_number(deployment),
        "difference": plan.difference,
        "lines": lines,
        "gaps": list_allocations_with_gap(lines),
        "runs": deployment.running_at is not None and deployment.completed_at is None,
        "has_copies": any(name in wanted and wanted[name].copy_of for name in plan.difference.starting),
        "text": _diff_texts(deployment.version, draft),
        "entries": selectors.build_history_entries(recent),
        "refusal": None if is_explained else refusal,
        "sent": request.POST,
        "consent": plan.consent if deployment.owner_id == get_caller_identity(request).pk else None,
    }
    return render(request, "updates/review.html", context, status=refusal.status if refusal else 200)


def _build_draft(deployment: Deployment, version: Version) -> VersionDraft:
    compose_file = express_version_as_compose(version)
    return VersionDraft(version.source, deployment.version.number, compose_file=compose_file)


def _diff_texts(before: Version | None, after: VersionDraft) -> TextDifference:
    """Compare the compose files if both sides have one, and else the ensembles."""
    if before is None:
        return compute_text_difference("", after.shown)
    if after.compose_file and (compose_file := express_version_as_compose(before)):
        return compute_text_difference(compose_file, after.compose_file)
    return compute_text_difference(before.source, after.text)


def _render_editor(
    request: HttpRequest,
    deployment: Deployment,
    draft: VersionDraft,
    *,
    forms: list[ServiceForm] | None = None,
    refusal: Refusal | None = None,
) -> HttpResponse:
    ensemble_text = draft.text
    with suppress(Refusal):  # the editor lists the problems of a compose file
        ensemble_text = convert_to_ensemble_text(draft.text, deployment)
    shown = build_service_forms(ensemble_text) if forms is None else forms
    # The card of a service leads to its form alone.
    only = [form for form in shown if form.service == request.POST.get("only", request.GET.get("only"))]
    context = {
        "it": deployment,
        "head": DeploymentHeader(request, deployment, "change", alone=True),
        "draft": draft,
        "source": draft.shown,
        "is_translation": is_translated_from_compose(draft.shown) and "translation" not in request.GET,
        "forms": only or shown,
        "only": only[0].service if only else "",
        "refusal": refusal,
        "problems": list_editor_problems(draft.text, refusal) if refusal else [],
        "lacking": list_grantable_from_source(request, draft.text, deployment.owner)
        if refusal and refusal.code == "confinement"
        else [],
        "sent": request.POST,
    }
    status = refusal.status if refusal else 200 if forms is None else 400
    return render(request, "updates/change.html", context, status=status)


def _parse_version_number(text: str | None) -> int | None:
    return int(text) if text and text.isdecimal() and len(text) < 11 and 0 < int(text) <= NUMBER_MAX else None


def _find_requested_version(deployment: Deployment, number_text: str | None) -> Version | None:
    """Return the version with this number, or None if none is asked for."""
    if not number_text:
        return None
    if (
        version := deployment.versions.filter(number=_parse_version_number(number_text) or 0).first()
    ) is None:
        raise Http404(f"{deployment.name} has no such version, or no longer keeps it")
    return version
