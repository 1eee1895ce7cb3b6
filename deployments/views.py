"""Pages of deployments. They show what the person may see, and change things only by invoking behaviors."""

from __future__ import annotations

from django.contrib import messages
from django.contrib.auth.decorators import login_required
from django.http import Http404, HttpRequest, HttpResponse, HttpResponseRedirect, JsonResponse
from django.shortcuts import get_object_or_404, redirect, render
from django.views.decorators.http import require_POST, require_safe

from capabilities.caller import identity_of
from capabilities.models import Identity
from capabilities.rules.refusal import Refusal
from capabilities.services import is_root
from deployments.allocation.views import STATS, figures
from deployments.consent.rules import CONSENT_NEEDED
from deployments.consent.views import accept_posted, banner_of
from deployments.ensemble import Parsed, Problem, parse
from deployments.ensemble.keywords import keywords
from deployments.ensemble.secrets import secrets_of
from deployments.models import Deployment
from deployments.open.selectors import publications_of
from deployments.pages.allowances import BUTTON, give_posted, lacking_in, lacking_in_text, names_allowance
from deployments.pages.detail import deployment_page
from deployments.pages.editor import converted, problems_of, translated
from deployments.pages.examples import examples
from deployments.pages.listing import COLUMNS, listing, origins
from deployments.price.services import price_here
from deployments.rules import states
from deployments.rules.sharing import Level
from deployments.secret.services import secrets_missing
from deployments.selectors import deployment_get, lacks_on, levels_of, visible_to
from deployments.services.succession import succession_of
from deployments.sharing.selectors import colleagues, parties
from deployments.sharing.teams import own_teams
from deployments.template.views import beginning, form_of, values_in
from deployments.translate.allowed import with_one_command
from deployments.version.selectors import readable
from node.actors import invocation
from node.capability.rules.money import ABOVE_LIMIT
from node.machine.rules.ledger import STORED
from node.machine.selectors import WINDOWS
from node.pages.requests import demand, invoke, refusals_told
from node.selectors import SEES_PEERS

INFO = "/dms/node/deployment/info"
LIST = "/dms/node/deployment/list"
NEW = "/dms/node/deployment/new"
PLAN = "/dms/node/deployment/plan"
PLAN_ORDER = ("needed", "free", "allocated", "committed", *STORED, "used_by_others", "onboarded")
SHUTDOWN = "/dms/node/deployment/shutdown"
START = "/dms/node/deployment/start"
ALLOCATION_ACTS = {"restart": "restarted", "stop": "stopped"}
DELETE = "/dms/node/deployment/delete"
LEAVE = "/dms/node/deployment/share/leave"
SHARE = "/dms/node/deployment/share"


@require_safe
@login_required
def deployment_list(request: HttpRequest) -> HttpResponse:
    """Show the deployments that the person may see, filtered and sorted by the query."""
    demand(request, LIST)
    identity = identity_of(request)
    context = {
        "listing": listing(identity, request.GET.dict()),
        "origins": origins(identity),
        "columns": COLUMNS,
        "may_deploy": invocation.may(identity, NEW),
    }
    return render(request, "deployments/list.html", context)


@require_safe
@login_required
def deployment_detail(request: HttpRequest, pk: str) -> HttpResponse:
    """Show one deployment. A name or the beginning of an id leads to the address with its id."""
    demand(request, INFO)
    identity = identity_of(request)
    rows = visible_to(identity).select_related("owner", "orchestrator", "team__organisation")
    deployment = rows.filter(pk=pk).first()
    if deployment is None:
        return deployment_named(request, pk)
    context: dict[str, object] = {
        "page": deployment_page(deployment, request.GET.get("event", ""), request.GET.dict()),
        "figures": figures(deployment) if invocation.may(identity, STATS) else None,
        "windows": tuple(WINDOWS),
        "may_shutdown": invocation.may(identity, SHUTDOWN) and not lacks_on(identity, deployment, SHUTDOWN),
        "may_start": invocation.may(identity, START) and not lacks_on(identity, deployment, START),
        "may_delete": invocation.may(identity, DELETE) and not lacks_on(identity, deployment, DELETE),
        "sees_peers": invocation.may(identity, SEES_PEERS),
        "sharing": _sharing(identity, deployment),
        "public": publications_of(deployment.pk),
        "succession": succession_of(deployment, identity),
        "may_leave": deployment.pk in levels_of(identity),
        **banner_of(request, deployment),
    }
    if context["may_start"] and deployment.status == states.FAILED and names_allowance(deployment.reasons):
        ensemble = readable(deployment.version_id)
        context["lacking"] = lacking_in(request, ensemble, deployment.owner) if ensemble else []
    return render(request, "deployments/detail.html", context)


@require_safe
@login_required
def deployment_named(request: HttpRequest, name: str, owner: str = "") -> HttpResponse:
    """Lead to the deployment that a name means, or to the list if it is not clear which one that is."""
    demand(request, INFO)
    key = f"{owner}/{name}" if owner else name
    try:
        return redirect("deployment", pk=deployment_get(identity_of(request), key).pk)
    except Refusal as refusal:
        if refusal.code == "not_found":
            raise Http404(refusal.detail) from refusal
        messages.error(request, refusal.told)
        return redirect("deployments")


def _sharing(identity: Identity, deployment: Deployment) -> dict[str, object] | None:
    """Return what the dialog "Share" shows; None for people who may not share the deployment."""
    owns = deployment.owner_id == identity.pk or is_root(identity)
    if not owns or not invocation.may(identity, SHARE):
        return None
    return {
        "with": parties(deployment),
        "levels": list(Level),
        "known": [*own_teams(identity, SHARE), *colleagues(identity)],
    }


@require_POST
@login_required
def deployment_share(request: HttpRequest, pk: str) -> HttpResponse:
    """Share a deployment with a person or a team, or end that."""
    deployment = get_object_or_404(visible_to(identity_of(request)), pk=pk)
    with refusals_told(request):
        name, level = request.POST.get("with", "").strip(), request.POST.get("level") or None
        answer = invoke(request, SHARE, {"ID": deployment.pk, "With": name, "Level": level})
        names = ", ".join(one["Name"] for one in answer["Shared"]) or "nobody"
        messages.info(request, f"{deployment.name} is shared with {names}.")
    return redirect("deployment", pk=pk)


@require_POST
@login_required
def deployment_leave(request: HttpRequest, pk: str) -> HttpResponse:
    """Give up a deployment that somebody shares with the person."""
    deployment = get_object_or_404(visible_to(identity_of(request)), pk=pk)
    with refusals_told(request):
        answer = invoke(request, LEAVE, {"ID": deployment.pk})
        messages.info(request, f"{answer['Name']} is no longer shared with you.")
    return redirect("deployments")


@require_POST
@login_required
def deployment_shutdown(request: HttpRequest, pk: str) -> HttpResponse:
    """Shut a deployment down."""
    identity = identity_of(request)
    deployment = get_object_or_404(visible_to(identity), pk=pk)
    with refusals_told(request):
        invoke(request, SHUTDOWN, {"ID": deployment.pk})
        messages.info(request, f"{deployment.name} is being shut down.")
    return redirect("deployment", pk=pk)


@require_POST
@login_required
def deployment_start(request: HttpRequest, pk: str) -> HttpResponse:
    """Start an ended deployment again, or ask first because of its price."""
    deployment = get_object_or_404(visible_to(identity_of(request)), pk=pk)
    try:
        give_posted(request, deployment.owner)
        accept_posted(request)
        answer = invoke(request, START, {"ID": deployment.pk, "Agreed": bool(request.POST.get("agreed"))})
    except Refusal as refusal:
        if refusal.code == ABOVE_LIMIT:
            return render(request, "deployments/start.html", {"it": deployment, "question": refusal.detail})
        if refusal.code == CONSENT_NEEDED and deployment.owner_id == identity_of(request).pk:
            return render(request, "deployments/start.html", {"it": deployment, **refusal.members})
        messages.error(request, refusal.told)
    else:
        messages.info(request, f"{', '.join(answer['Started'])} of {deployment.name} starts again.")
    return redirect("deployment", pk=pk)


@require_POST
@login_required
def deployment_allocation(request: HttpRequest, pk: str) -> HttpResponse:
    """Restart or stop one allocation."""
    deployment = get_object_or_404(visible_to(identity_of(request)), pk=pk)
    act, name = request.POST.get("act", ""), request.POST.get("allocation", "")
    with refusals_told(request):
        if act not in ALLOCATION_ACTS:
            raise Refusal("invalid_request", f"there is no action {act[:20]!r}", hint="restart or stop")
        invoke(request, f"/dms/node/allocation/{act}", {"ID": deployment.pk, "AllocationName": name})
        messages.info(request, f"{name} is being {ALLOCATION_ACTS[act]}.")
    return redirect("deployment", pk=pk)


@require_POST
@login_required
def deployment_delete(request: HttpRequest, pk: str) -> HttpResponse:
    """Delete an ended deployment."""
    deployment = get_object_or_404(visible_to(identity_of(request)), pk=pk)
    try:
        invoke(request, DELETE, {"ID": deployment.pk})
    except Refusal as refusal:
        messages.error(request, refusal.told)
        return redirect("deployment", pk=pk)
    messages.info(request, f"{deployment.name} is deleted.")
    return redirect("deployments")


@login_required
def deployment_new(request: HttpRequest) -> HttpResponse:
    """Show the editor; a POST deploys or plans the ensemble in it."""
    if request.method == "POST":
        planning = "plan" in request.POST or (BUTTON in request.POST and "planned" in request.POST)
        return _plan(request) if planning else _deploy(request)
    chosen = {example.name: example for example in examples()}.get(request.GET.get("example", ""))
    again = request.GET.get("again", "")
    if not again:
        source = chosen.source if chosen else beginning(request.GET.get("template", ""))
        return _editor(request, source)
    identity = identity_of(request)
    # A job of another site is only a part of an ensemble, so it cannot be deployed again.
    rows = visible_to(identity).filter(site="").only("version", "name", "owner", "status", "desired")
    row = get_object_or_404(rows, pk=again)
    runs = row.owner_id == identity.pk and row.status in states.UNFINISHED and not row.stopping
    return _editor(request, row.source, running=row.name if runs else "", replace=runs)


@require_POST
@login_required
def deployment_check(request: HttpRequest) -> JsonResponse:
    """Return the errors and warnings for the text in the editor, with their lines, without deploying it."""
    source = request.POST.get("source", "")
    done = translated(source)
    if done is None:
        parsed = parse(source)
        if (
            "base" in request.POST
        ):  # a next version has the secrets of its owner, and its review has the price
            return JsonResponse(parsed.document())
        more = {
            "form": values_in(request.POST.get("template", ""), source),
            "price": "" if parsed.faults else price_here(identity_of(request), source),
        }
        return JsonResponse(parsed.document() | _secrets(request, parsed, source) | more)
    differs = [problem.document() for problem in with_one_command(done).not_carried]
    errors = [problem.document() for problem in done.errors]
    return JsonResponse({"valid": not errors, "errors": errors, "warnings": differs})


def _secrets(request: HttpRequest, parsed: Parsed, source: str) -> dict[str, object]:
    """Return the errors about missing secrets in a valid text, each at the first line with the name."""
    if parsed.ensemble is None or parsed.faults:
        return {}
    allocations = parsed.ensemble.allocations.values()
    names = sorted(set[str]().union(*(secrets_of(spec) for spec in allocations)))
    found = []
    for reason in secrets_missing(identity_of(request), {name: [name] for name in names}) if names else ():
        line = source[: source.find(reason.path)].count("\n") + 1
        found.append(Problem("", line, 1, reason.message, reason.hint).document())
    return {"valid": False, "errors": found} if found else {}


def _deploy(request: HttpRequest) -> HttpResponse:
    source = request.POST.get("source", "")
    try:
        give_posted(request, identity_of(request))
        answer = invoke(request, NEW, _asked(request, converted(source)))
    except Refusal as refusal:
        if refusal.code == ABOVE_LIMIT:
            return _editor(request, source, question=refusal.detail)
        return _editor(request, source, refusal)
    return HttpResponseRedirect(f"/deployments/{answer['EnsembleID']}/")


def _asked(request: HttpRequest, source: str) -> dict[str, object]:
    form = request.POST
    return {
        "Ensemble": source,
        "Name": form.get("running", ""),
        "Queue": bool(form.get("queue")),
        "Replace": bool(form.get("replace")),
        "Team": form.get("team", ""),
        "Agreed": bool(form.get("agreed")),
    }


def _plan(request: HttpRequest) -> HttpResponse:
    source = request.POST.get("source", "")
    try:
        give_posted(request, identity_of(request))
        answer = invoke(request, PLAN, _asked(request, converted(source)))
    except Refusal as refusal:
        return _editor(request, source, refusal)
    amounts = [(f"{item['subject']} needs", item["needed"]) for item in answer["allocations"]]
    words = {
        "needed": "needed in total",
        "volumes": "held by volumes",
        "images": "held by images",
        "kept_containers": "held by kept containers",
        "used_by_others": "used by others on the machine",
    }
    amounts += [(words.get(name, name), answer["totals"][name]) for name in PLAN_ORDER]
    lacking = (
        lacking_in_text(request, source, identity_of(request)) if names_allowance(answer["reasons"]) else []
    )
    return _editor(request, source, plan=answer, plan_amounts=amounts, lacking=lacking)


def _editor(
    request: HttpRequest, source: str, refusal: Refusal | None = None, **more: object
) -> HttpResponse:
    context: dict[str, object] = {
        "queue": bool(request.POST.get("queue")),
        # The deployment that the new one may replace, also offered when the site refuses a second one.
        "running": request.POST.get("running", ""),
        "replace": bool(request.POST.get("replace")),
        "second": refusal is not None and refusal.code == "volume_in_use",
        "source": source,
        "examples": examples(),
        "keywords": keywords(),
        "refusal": refusal,
        "problems": problems_of(source, refusal) if refusal else [],
        "lacking": lacking_in_text(request, source, identity_of(request))
        if refusal and refusal.code == "confinement"
        else [],
        "may_deploy": invocation.may(identity_of(request), NEW),
        "teams": own_teams(identity_of(request), NEW),
        "team": request.POST.get("team", ""),
        **form_of(request.POST.get("template") or request.GET.get("template", ""), source),
    } | more
    return render(request, "deployments/new.html", context, status=refusal.status if refusal else 200)
