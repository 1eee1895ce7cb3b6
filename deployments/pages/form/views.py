"""The page "New deployment" and its gallery of templates. Buttons send the whole form, so it needs no scripts."""

import re
from collections import Counter
from dataclasses import replace
from typing import Final

from django.contrib import messages
from django.contrib.auth.decorators import login_required
from django.core.exceptions import PermissionDenied
from django.core.paginator import Paginator
from django.http import Http404, HttpRequest, HttpResponse, JsonResponse
from django.shortcuts import get_object_or_404, redirect, render
from django.views.decorators.debug import sensitive_post_parameters
from django.views.decorators.http import require_POST, require_safe

from capabilities.caller import get_caller_identity
from capabilities.rules.refusal import Refusal
from deployments.allowances.views import (
    BUTTON,
    grant_posted_allowances,
    has_allowance_reason,
    list_grantable_from_source,
)
from deployments.app_templates.catalogue import LOGO_TYPES
from deployments.app_templates.folder import fetch_template_folder
from deployments.app_templates.library import (
    add_verdicts,
    find_logo_file,
    list_template_cards,
    search_template_cards,
)
from deployments.app_templates.rules import FOLDER
from deployments.browse.responses import SANDBOX_CSP
from deployments.chains.rules import parse_after_options
from deployments.chains.visibility import list_visible_waits
from deployments.compose.allowance_notes import merge_allowance_notes
from deployments.consent.selectors import resolve_allowed_sites
from deployments.consent.views import accept_posted_sites
from deployments.costs.price_forms import ABOVE_SHOWN_PRICE, require_shown_price
from deployments.costs.views.prices import invoke_with_answers
from deployments.ensemble.parse import EnsembleParseResult, has_schedule, parse_ensemble
from deployments.ensemble.problems import Problem
from deployments.ensemble.secrets import list_ensemble_secrets
from deployments.formats.attached_compose_file import attach_compose_file
from deployments.pages.editor import list_editor_problems
from deployments.pages.examples import load_examples
from deployments.pages.form.draft import (
    FORM,
    TEXT,
    DeploymentDraft,
    find_form_draft,
    find_refreshed_draft,
    read_posted_draft,
    start_draft,
)
from deployments.pages.form.page import (
    ICONS,
    NEW,
    PLAN,
    SCHEDULE_SET,
    SECRET_SET,
    build_form_context,
    build_summary_context,
)
from deployments.pages.form.predecessors import format_results_choice, format_waits
from deployments.pages.form.preselection import preselect_project, preselect_size
from deployments.pages.form.repository import translate_repository
from deployments.pages.form.sections import ARRAY_NEW, ArrayFields, read_mount_rows
from deployments.pages.form.summary import DeployFormOptions, DraftPlanner, RecentBids
from deployments.rules import states
from deployments.rules.consent import CONSENT_NEEDED, Machines
from deployments.rules.overrides import Setting
from deployments.schedules.rules import has_same_times
from deployments.secrets.selectors import load_usable_secrets
from deployments.secrets.services import list_missing_secrets
from deployments.selectors import visible_to
from deployments.sharing.checks import may_read_values
from deployments.statements.groups import format_subject
from deployments.submission.compose_file import translate_if_compose
from node.actors.invocation import can_invoke
from node.machines.rules.ledger import STORED
from node.pages.requests import invoke_as_user
from node.profile.rules.money import ABOVE_LIMIT

PLAN_ORDER = ("needed", "free", "allocated", "committed", *STORED, "used_by_others", "onboarded")
PLAN_LABELS = {
    "needed": "needed in total",
    "volumes": "held by volumes",
    "images": "held by images",
    "kept_containers": "held by kept containers",
    "guest_results": "held by guests' results",
    "used_by_others": "used by other programs on the machine",
}

CARDS_A_PAGE: Final = 48


@sensitive_post_parameters("secret-value")
@login_required
def deployment_new(request: HttpRequest) -> HttpResponse:
    """Show the fields or the editor; a POST does what the pressed button says, and by default deploys."""
    if request.method != "POST":
        return _render_initial_form(request)
    form = request.POST
    try:
        draft = read_posted_draft(get_caller_identity(request), form)
    except Refusal as refusal:
        messages.error(request, refusal.detail_with_hint)
        return redirect(request.path)
    try:
        draft = _store_posted_secret(request, draft)
    except Refusal as refusal:
        return _render_form(
            request, draft, status=refusal.status, secret_refusal=refusal, secret_name=form.get("secret-name")
        )
    if act := form.get("act"):
        return _handle_form_action(request, draft, act)
    planning = "plan" in form or (BUTTON in form and "planned" in form)
    return _render_plan(request, draft) if planning else _deploy(request, draft)


@require_POST
@login_required
def deployment_summary(request: HttpRequest) -> HttpResponse:
    """Return the parts of the page that answer the form as it is now."""
    try:
        draft = read_posted_draft(get_caller_identity(request), request.POST)
    except Refusal as refusal:
        return HttpResponse(refusal.detail_with_hint, status=refusal.status, content_type="text/plain")
    return render(
        request,
        "deployments/form/answers.html",
        build_summary_context(request, draft, _read_options(request), may_request=True),
    )


@require_POST
@login_required
def deployment_check(request: HttpRequest) -> JsonResponse:
    """Return the errors and warnings for the text in the editor, with their lines, without deploying it."""
    source = request.POST.get("source", "")
    translation = translate_if_compose(source)
    if translation is None:
        parsed = parse_ensemble(source)
        # A next version has the secrets of its owner, who may be somebody else.
        missing = {} if "base" in request.POST else _check_missing_secrets(request, parsed, source)
        return JsonResponse(parsed.document() | missing)
    differs = [problem.document() for problem in merge_allowance_notes(translation).not_carried]
    errors = [problem.document() for problem in translation.errors]
    return JsonResponse({"valid": not errors, "errors": errors, "warnings": differs})


def _check_missing_secrets(
    request: HttpRequest, parsed: EnsembleParseResult, source: str
) -> dict[str, object]:
    """Return the errors about missing secrets in a valid text, each at the first line with the name."""
    if parsed.ensemble is None or parsed.all_errors:
        return {}
    names = sorted(list_ensemble_secrets(parsed.ensemble))
    errors = []
    for reason in (
        list_missing_secrets(get_caller_identity(request), {name: [name] for name in names}) if names else ()
    ):
        line = source[: source.find(reason.path)].count("\n") + 1
        # This page needs no command to make a secret.
        hint = re.sub("set it: .*", 'add it under "Secrets"', reason.hint)
        errors.append(Problem("", line, 1, reason.message, hint).document())
    return {"valid": False, "errors": errors} if errors else {}


def _render_initial_form(request: HttpRequest) -> HttpResponse:
    query, identity = request.GET, get_caller_identity(request)
    draft = start_draft(identity, query.get("template", "")).pin_to_machine(query.get("on", ""))
    draft = preselect_project(draft).with_data(
        dataset=query.get("dataset", ""), volume=query.get("volume", "")
    )
    if again := query.get("again"):
        # A job of another site is only a part of an ensemble, so it cannot be deployed again.
        rows = (
            visible_to(identity)
            .filter(site="")
            .only(
                "version",
                "name",
                "owner",
                "status",
                "desired",
                "asleep_at",
                "waits_for_machine",
                "off_hours_at",
                "machines",
                "team",
            )
        )
        row = get_object_or_404(rows, pk=again)
        if not may_read_values(identity, row):
            raise PermissionDenied(f"You may only watch {row.name}, so you cannot copy its text.")
        runs = row.owner_id == identity.pk and (
            row.paused or (row.status in states.UNFINISHED and not row.stopping)
        )
        newest = find_refreshed_draft(identity, row.source)
        fields = newest if "newest" in query else find_form_draft(identity, row.source)
        draft = (
            fields if fields and fields.values.get("name") == row.name else replace(draft, text=row.source)
        )
        # The copy belongs to no team, so it needs the choice itself to stay on this site.
        stays = bool(resolve_allowed_sites(row.owner, Machines(row.machines), row.team_id).own_only)
        waits = list(list_visible_waits(identity).filter(deployment=row).select_related("after_owner"))
        return _render_form(
            request,
            draft,
            DeployFormOptions(
                name=row.name if runs else "",
                replace=runs,
                own_machines=stays,
                after=format_waits(identity, waits),
                any_end=bool(waits) and all(wait.any_end for wait in waits),
            ),
            outdated=row.pk if newest and not fields else "",
        )
    if key := query.get("schedule"):
        return _render_schedule_form(request, draft, key)
    if example := next(
        (candidate for candidate in load_examples() if candidate.name == query.get("example")), None
    ):
        return _render_form(request, replace(draft, text=example.source))
    after = query.get("after", "")
    options = DeployFormOptions(after=(format_results_choice(identity, after),)) if after.isalnum() else None
    if query.get("start"):
        return _render_form(request, replace(draft, text=""), options)
    return (
        _handle_form_action(request, draft, TEXT)
        if query.get("mode") == TEXT
        else _render_form(request, preselect_size(request, draft), options)
    )


def _render_schedule_form(request: HttpRequest, draft: DeploymentDraft, key: str) -> HttpResponse:
    """Show the ensemble of one of the person's schedules, to replace it. Times that its text has stay there."""
    row = get_object_or_404(get_caller_identity(request).schedules.filter(service=None, one_off={}), pk=key)
    fields, written = (
        find_form_draft(get_caller_identity(request), row.source),
        parse_ensemble(row.source, stored=True).ensemble,
    )
    draft = fields if fields and fields.values.get("name") == row.name else replace(draft, text=row.source)
    options = DeployFormOptions(
        name=row.name,
        team=str(row.team or ""),
        replace=True,
        own_machines=row.machines == Machines.OWN,
        when="" if written and has_same_times(written.timing, row.timing) else row.when,
        time_zone=row.time_zone,
        if_running=row.if_running,
        if_missed=row.if_missed,
    )
    return _render_form(request, draft, options)


def _handle_form_action(request: HttpRequest, draft: DeploymentDraft, act: str) -> HttpResponse:
    """Answer a button that changes only the page."""
    if act == TEXT:
        if draft.fault and not draft.unfilled:
            return _render_refusal(request, draft, draft.fault)
        draft = replace(draft, text="" if draft.fault else draft.source(), machine="")
    elif act == "git":
        try:
            text = translate_repository(request, request.POST.get("address", ""))
        except Refusal as refusal:
            return _render_form(request, draft, status=refusal.status, git_refusal=refusal)
        draft = replace(draft, text=text)
    elif act == FORM and draft.text is not None:
        fields = find_form_draft(draft.owner, draft.text, draft.template.name)
        if fields is None and draft.text.strip():
            return _render_form(request, draft, apart=True)
        fields = fields or start_draft(draft.owner, draft.template.name)
        draft = replace(fields, sleep_after=draft.sleep_after or fields.sleep_after)
    elif act == "discard-text":
        draft = replace(draft, text=None)
    elif act == "remove-folder":
        draft = draft.with_field_values({FOLDER: ""})
    elif act == "secret":
        return _render_form(request, draft, secret_stored=request.POST["secret-name"])
    return _render_form(request, draft)


def _store_posted_secret(request: HttpRequest, draft: DeploymentDraft) -> DeploymentDraft:
    """Store the secret in the form, whichever button has sent it: the page never sends a value back."""
    form = request.POST
    name, value = form.get("secret-name", "").strip(), form.get("secret-value", "")
    if not value and form.get("act") != "secret":
        return draft
    if not (name and value):
        raise Refusal("invalid_request", "a secret needs a name and a value", status=422)
    existing = load_usable_secrets(get_caller_identity(request)).found.get(name)
    if existing and not existing.team_id:
        hint = "choose it here, or change its value on the page Secrets"
        raise Refusal("secret_exists", f"you have a secret {name} already", status=409, hint=hint)
    # Browsers send line breaks as CR LF, which no key file has.
    stored = invoke_as_user(request, SECRET_SET, {"Name": name, "Secret": value.replace("\r\n", "\n")})
    return draft.with_secret(stored["Name"])


def _read_options(request: HttpRequest) -> DeployFormOptions:
    form = request.POST
    return DeployFormOptions(
        # The fields have a name of their own.
        name="" if form.get("mode") == FORM else form.get("running", ""),
        team=form.get("team", ""),
        many=ArrayFields.from_post(form),
        after=read_mount_rows(form, "after"),
        any_end=bool(form.get("any_end")),
        queue=bool(form.get("queue")),
        queue_declined="queue_offered" in form and not form.get("queue"),
        replace=bool(form.get("replace")),
        own_machines=form.get("machines") == Machines.OWN,
        when=form.get("when", request.GET.get("when", "")).strip(),
        time_zone=form.get("time_zone", getattr(request.user, "time_zone", "")).strip(),
        if_running=form.get("if_running", ""),
        if_missed=form.get("if_missed", ""),
    )


def _build_payload(request: HttpRequest, draft: DeploymentDraft) -> dict[str, object]:
    options = _read_options(request)
    payload: dict[str, object] = {
        "Ensemble": attach_compose_file(draft.ensemble(), draft.compose_file),
        "Name": options.name,
        "Queue": options.queue,
        "Replace": options.replace,
        "Team": options.team,
        "After": parse_after_options(options.after, any_end=options.any_end),
    }
    if options.replace:  # the form shows these choices, so they replace those of the predecessor
        payload["Reset"] = [Setting.PLACEMENT, Setting.RESOURCES]
    if options.own_machines:
        payload["Machines"] = Machines.OWN
    return payload


def _deploy(request: HttpRequest, draft: DeploymentDraft) -> HttpResponse:
    try:
        payload = _build_payload(request, draft)
        identity, options = get_caller_identity(request), _read_options(request)
        grant_posted_allowances(request, identity)
        if can_invoke(identity, PLAN):  # otherwise the form has no summary
            planner = DraftPlanner(identity, options, RecentBids(may_request=True, refresh=True))
            require_shown_price(request, lambda: planner.summarize(draft).price)
        accept_posted_sites(request)
        if options.schedule_fields or has_schedule(str(payload["Ensemble"])):
            return _save_schedule(request, payload | options.schedule_fields, options.many)
        if options.many:
            return _run_array(request, payload, options.many)
        response = invoke_with_answers(request, NEW, payload)
    except Refusal as refusal:
        if refusal.code in (ABOVE_LIMIT, ABOVE_SHOWN_PRICE):
            return _render_form(request, draft, question=refusal.detail)
        if refusal.code == CONSENT_NEEDED:
            return _render_form(request, draft, consent=refusal.members["consent"])
        return _render_refusal(request, draft, refusal)
    return redirect("deployment", response["EnsembleID"])


def _run_array(request: HttpRequest, payload: dict[str, object], array_fields: ArrayFields) -> HttpResponse:
    """Submit the ensemble as an array, whose tasks always wait in the queue. Raise Refusal."""
    options = _read_options(request)
    if options.replace:
        hint = 'empty the fields of "Array", or let the running deployment go on'
        raise Refusal(
            "invalid_array", "an array cannot take the place of a deployment", status=422, hint=hint
        )
    shared = {key: value for key, value in payload.items() if key not in ("Queue", "Replace")}
    return redirect(
        "array", invoke_with_answers(request, ARRAY_NEW, shared | array_fields.request_fields)["Array"]["ID"]
    )


def _save_schedule(
    request: HttpRequest, payload: dict[str, object], array_fields: ArrayFields
) -> HttpResponse:
    """Store the ensemble as a schedule. Raise Refusal."""
    if array_fields:
        hint = 'empty the fields of "Array" or of "Schedule"'
        raise Refusal("invalid_array", "an array cannot have a schedule", status=422, hint=hint)
    if payload.pop("After"):
        hint = 'empty the fields of "After" or of "Schedule"'
        raise Refusal("invalid_request", "a schedule cannot wait for other work", status=422, hint=hint)
    del payload["Queue"]  # every run waits for room
    response = invoke_with_answers(request, SCHEDULE_SET, {"Machines": Machines.ACCEPTED} | payload)
    for warning in response["Warnings"]:
        messages.warning(request, warning)
    return redirect("schedule", response["Schedule"]["ID"])


def _render_plan(request: HttpRequest, draft: DeploymentDraft) -> HttpResponse:
    identity = get_caller_identity(request)
    try:
        grant_posted_allowances(request, identity)
        response = invoke_as_user(request, PLAN, _build_payload(request, draft))
    except Refusal as refusal:
        return _render_refusal(request, draft, refusal)
    amounts = [
        (f"{format_subject(item['subject'])} needs", item["needed"]) for item in response["allocations"]
    ]
    amounts += [(PLAN_LABELS.get(name, name), response["totals"][name]) for name in PLAN_ORDER]
    missing_allowances = (
        list_grantable_from_source(request, draft.source(), identity)
        if has_allowance_reason(response["reasons"])
        else []
    )
    if not any(placement["site"] for placement in response["placements"]):
        response["price"] = {}  # the machines of this site cost its people nothing
    return _render_form(request, draft, plan=response, plan_amounts=amounts, lacking=missing_allowances)


def _render_refusal(request: HttpRequest, draft: DeploymentDraft, refusal: Refusal) -> HttpResponse:
    source = "" if draft.fault else draft.source()
    missing_allowances = (
        list_grantable_from_source(request, source, get_caller_identity(request))
        if refusal.code == "confinement"
        else []
    )
    problems = [] if draft.fault else list_editor_problems(source, refusal)
    return _render_form(
        request, draft, status=refusal.status, refusal=refusal, problems=problems, lacking=missing_allowances
    )


def _render_form(
    request: HttpRequest,
    draft: DeploymentDraft,
    options: DeployFormOptions | None = None,
    *,
    status: int = 200,
    **more: object,
) -> HttpResponse:
    options = options or _read_options(request)
    context = build_form_context(request, draft, options, may_request="plan" in more) | more
    return render(request, "deployments/new.html", context, status=status)


@require_safe
@login_required
def gallery(request: HttpRequest) -> HttpResponse:
    """Show the templates that match a search, by groups."""
    search, group = request.GET.get("q", "")[:200], request.GET.get("group", "")
    folder = fetch_template_folder()
    matches = search_template_cards(list_template_cards(folder), search)
    shown = [card for card in matches if card.is_in_group(group)]
    page = Paginator(shown, CARDS_A_PAGE).get_page(request.GET.get("page"))
    context = {
        "search": search,
        "group": group,
        "groups": sorted(Counter(card.category for card in matches).items()),
        "total": len(matches),
        "on": request.GET.get("on", ""),
        "page": page,
        "cards": [(card, ICONS.get(card.name, "box")) for card in add_verdicts(folder, list(page))],
    }
    return render(request, "deployments/gallery.html", context)


@require_safe
@login_required
def logo(request: HttpRequest, catalogue: str, name: str) -> HttpResponse:
    """Return a logo. An SVG can have scripts and links, so a browser may use it only as a picture."""
    if (file := find_logo_file(fetch_template_folder(), catalogue, name)) is None:
        raise Http404
    headers = {
        "Content-Security-Policy": f"{SANDBOX_CSP}; style-src 'unsafe-inline'; img-src data:",
        "Content-Disposition": "attachment",
        "X-Content-Type-Options": "nosniff",
        "Cache-Control": "private, max-age=86400",
    }
    return HttpResponse(file.read_bytes(), content_type=LOGO_TYPES[file.suffix], headers=headers)
