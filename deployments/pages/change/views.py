"""The pages "Change", "Versions" and "Roll back". Nothing is applied before its review was shown."""

from __future__ import annotations

from django.contrib import messages
from django.contrib.auth.decorators import login_required
from django.core.exceptions import PermissionDenied
from django.core.paginator import Paginator
from django.http import Http404, HttpRequest, HttpResponse
from django.shortcuts import get_object_or_404, redirect, render
from django.views.decorators.http import require_http_methods, require_POST, require_safe

from capabilities.caller import get_caller_identity
from capabilities.rules.refusal import Refusal
from deployments.lifecycle.change import selectors
from deployments.lifecycle.change.messages import NUMBER_MAX, ChangePlanResponse
from deployments.lifecycle.change.selectors import UPDATE
from deployments.lifecycle.version.selectors import ensemble_in
from deployments.lifecycle.version.services import next_number
from deployments.models import Deployment, Version
from deployments.pages.allowances import give_posted, lacking_in_text
from deployments.pages.change.forms import ServiceForm, forms_for, forms_sent, written_into
from deployments.pages.change.review import Draft, gaps_in, lines_of, rebased
from deployments.pages.editor import converted, problems_of
from deployments.pages.rules.texts import text_difference
from deployments.pages.tabs.head import Head
from deployments.placement.consent.views import accept_posted
from deployments.selectors import lacks_on, visible_to
from node.capability.rules.money import ABOVE_LIMIT
from node.pages.requests import (
    flash_refusals,
    invoke_as_user,
    invoke_as_user_typed,
    require_page_capabilities,
)

HISTORY, DIFFERENCE = "/dms/node/deployment/info/history", "/dms/node/deployment/info/difference"
ROLLBACK = f"{UPDATE}/rollback"
CONFLICT = "version_conflict"
UPDATE_ACTS = {"promote": "The update goes on.", "cancel": "It is cancelled, and the deployment goes back."}
VERSIONS_SHOWN = 25
RECENT_SHOWN = 5


def allowed(request: HttpRequest, pk: str, path: str) -> Deployment:
    """Return a deployment of this site on which the person may invoke the behavior `path`."""
    require_page_capabilities(request, path)
    identity = get_caller_identity(request)
    deployment = get_object_or_404(visible_to(identity).filter(site=""), pk=pk)
    if why := lacks_on(identity, deployment, path):
        raise PermissionDenied(f"You may not do this with {deployment.name}: {why}.")
    return deployment


@require_http_methods(["GET", "HEAD", "POST"])
@login_required
def deployment_change(request: HttpRequest, pk: str) -> HttpResponse:
    """Show form and text of the next version. A POST reviews it, applies it, or comes back to it."""
    deployment = allowed(request, pk, UPDATE)
    if request.method != "POST":
        version = _version(deployment, request.GET.get("from")) or deployment.version
        return _editor(request, deployment, Draft(version.source, deployment.version.number))
    text = request.POST.get("source", "").replace("\r\n", "\n")
    draft = Draft(text, _number(request.POST.get("base")) or deployment.version.number)
    if "edit" in request.POST:
        return _editor(request, deployment, draft)
    sent = forms_sent(request.POST)
    try:
        give_posted(request, deployment.owner)
        accept_posted(request)
        edited = written_into(converted(text, deployment.name), sent)
        if edited is None:
            return _editor(request, deployment, draft, forms=sent)
        draft = Draft(edited, draft.base)
        refusal = None
        if "apply" in request.POST:
            refusal = _apply(request, deployment, UPDATE, {"EnsembleID": pk, "Ensemble": draft.text})
            if refusal is None:
                return redirect("deployment", pk=pk)
            deployment.refresh_from_db()
        draft = rebased(deployment, draft)
        return _review(request, deployment, draft, {"Ensemble": draft.text}, refusal)
    except Refusal as fault:
        # The editor begins from the same base, so that the next review names what has overtaken it.
        return _editor(request, deployment, Draft(draft.text, draft.since or draft.base), refusal=fault)


@require_http_methods(["GET", "HEAD", "POST"])
@login_required
def deployment_rollback(request: HttpRequest, pk: str, number: int) -> HttpResponse:
    """Review the way back to a version. A POST goes back."""
    deployment = allowed(request, pk, ROLLBACK)
    version = _version(deployment, str(number)) or deployment.version
    refusal = None
    if "accept" in request.POST:
        with flash_refusals(request):
            accept_posted(request)
    elif request.method == "POST":
        refusal = _apply(request, deployment, ROLLBACK, {"ID": pk, "To": version.number})
        if refusal is None:
            return redirect("deployment", pk=pk)
        deployment.refresh_from_db()
    with flash_refusals(request):
        draft = Draft(version.source, deployment.version.number)
        return _review(request, deployment, draft, {"To": version.number}, refusal)
    return redirect("deployment-versions", pk=pk)


@require_POST
@login_required
def deployment_update(request: HttpRequest, pk: str) -> HttpResponse:
    """Promote or cancel the update that the page has shown."""
    deployment = get_object_or_404(visible_to(get_caller_identity(request)), pk=pk)
    act, shown = request.POST.get("act", ""), _number(request.POST.get("version"))
    with flash_refusals(request):
        if act not in UPDATE_ACTS:
            raise Refusal("invalid_request", f"there is no action {act[:20]!r}", hint="promote or cancel")
        course = selectors.course_of(deployment)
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
    deployment, identity = allowed(request, pk, HISTORY), get_caller_identity(request)
    require_page_capabilities(request, DIFFERENCE)
    versions = deployment.versions.order_by("-number")
    page = Paginator(selectors.listed(versions), VERSIONS_SHOWN).get_page(request.GET.get("page"))
    after = _version(deployment, request.GET.get("after")) or deployment.version
    before = _version(deployment, request.GET.get("before")) or selectors.version_below(after)
    difference = selectors.difference_between(identity, before, after)
    readable = all(selectors.may_read(identity, one) for one in (before, after) if one)
    context = {
        "it": deployment,
        "head": Head(request, deployment, "versions"),
        "page": page,
        "entries": selectors.entries_of(page.object_list),
        "numbers": list(versions.values_list("number", flat=True)),
        "before": before,
        "after": after,
        "difference": difference,
        "lines": lines_of(difference),
        "text": text_difference(before.source if before else "", after.source) if readable else None,
    }
    return render(request, "deployments/change/versions.html", context)


def _apply(
    request: HttpRequest, deployment: Deployment, path: str, payload: dict[str, object]
) -> Refusal | None:
    """Invoke a behavior that makes a version, with the options of the review. Return why it has not."""
    form = request.POST
    options = {
        "Note": form.get("note", "").strip(),
        "BaseVersion": _number(form.get("base")),
        "Canary": int(bool(form.get("canary"))),
        "Agreed": bool(form.get("agreed")),
    }
    try:
        answer = invoke_as_user(request, path, payload | options)
    except Refusal as refusal:
        return refusal
    if not answer["Changed"]:
        messages.info(request, f"Nothing differs: {deployment.name} stays at version {answer['Version']}.")
    return None


def _review(
    request: HttpRequest,
    deployment: Deployment,
    draft: Draft,
    asked: dict[str, object],
    refusal: Refusal | None,
) -> HttpResponse:
    plan = invoke_as_user_typed(request, f"{UPDATE}/plan", {"ID": deployment.pk} | asked)
    assert isinstance(plan, ChangePlanResponse)
    lines = lines_of(plan.difference)
    wanted = ensemble_in(deployment.version_id).allocations
    recent = selectors.listed(deployment.versions.order_by("-number"))[:RECENT_SHOWN]
    # The review says these two in its own words.
    told = refusal and (refusal.code == ABOVE_LIMIT or (refusal.code == CONFLICT and draft.overtaken))
    context = {
        "it": deployment,
        "head": Head(request, deployment, "change", alone=True),
        "draft": draft,
        "plan": plan,
        "rollback_to": asked.get("To"),
        "number": next_number(deployment),
        "difference": plan.difference,
        "lines": lines,
        "gaps": gaps_in(lines),
        "runs": deployment.running_at is not None and deployment.completed_at is None,
        "has_copies": any(name in wanted and wanted[name].copy_of for name in plan.difference.starting),
        "text": text_difference(deployment.version.source, draft.text),
        "entries": selectors.entries_of(recent),
        "refusal": None if told else refusal,
        "sent": request.POST,
        "consent": plan.consent if deployment.owner_id == get_caller_identity(request).pk else None,
    }
    return render(
        request, "deployments/change/review.html", context, status=refusal.status if refusal else 200
    )


def _editor(
    request: HttpRequest,
    deployment: Deployment,
    draft: Draft,
    *,
    forms: list[ServiceForm] | None = None,
    refusal: Refusal | None = None,
) -> HttpResponse:
    shown = forms_for(draft.text) if forms is None else forms
    # The card of a service leads to its form alone.
    only = [form for form in shown if form.service == request.POST.get("only", request.GET.get("only"))]
    context = {
        "it": deployment,
        "head": Head(request, deployment, "change", alone=True),
        "draft": draft,
        "source": draft.text,
        "forms": only or shown,
        "only": only[0].service if only else "",
        "refusal": refusal,
        "problems": problems_of(draft.text, refusal) if refusal else [],
        "lacking": lacking_in_text(request, draft.text, deployment.owner)
        if refusal and refusal.code == "confinement"
        else [],
        "sent": request.POST,
    }
    status = refusal.status if refusal else 200 if forms is None else 400
    return render(request, "deployments/change/change.html", context, status=status)


def _number(text: str | None) -> int | None:
    return int(text) if text and text.isdecimal() and len(text) < 11 and 0 < int(text) <= NUMBER_MAX else None


def _version(deployment: Deployment, asked: str | None) -> Version | None:
    """Return the version with this number, or None if none is asked for."""
    if not asked:
        return None
    if (found := deployment.versions.filter(number=_number(asked) or 0).first()) is None:
        raise Http404(f"{deployment.name} has no such version, or no longer keeps it")
    return found
