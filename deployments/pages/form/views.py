"""The page "New deployment". Each of its buttons sends the whole form, so it works without scripts."""

from __future__ import annotations

import re
from dataclasses import replace

from django.contrib import messages
from django.contrib.auth.decorators import login_required
from django.http import HttpRequest, HttpResponse, JsonResponse
from django.shortcuts import get_object_or_404, redirect, render
from django.views.decorators.debug import sensitive_post_parameters
from django.views.decorators.http import require_POST

from capabilities.caller import get_caller_identity
from capabilities.rules.refusal import Refusal
from deployments.lifecycle.chain.rules import after_members
from deployments.lifecycle.schedule.rules import same_times
from deployments.pages.allowances import BUTTON, give_posted, lacking_in_text, names_allowance
from deployments.pages.editor import problems_of, translated
from deployments.pages.examples import examples
from deployments.pages.form.draft import FORM, TEXT, Draft, begun, in_fields, posted, renewed
from deployments.pages.form.many import ARRAY_NEW, Many, lines_in
from deployments.pages.form.page import NEW, PLAN, SCHEDULE_SET, SECRET_SET, answers, page
from deployments.pages.form.repository import text_of_repository
from deployments.pages.form.summary import Options
from deployments.placement.consent.rules import CONSENT_NEEDED, Machines
from deployments.placement.consent.selectors import allowed_sites_for
from deployments.placement.consent.views import accept_posted
from deployments.rules import states
from deployments.selectors import visible_to
from deployments.spec.ensemble import Parsed, Problem, parse
from deployments.spec.ensemble.parse import has_schedule
from deployments.spec.ensemble.secrets import names_in
from deployments.spec.template.rules import FOLDER
from deployments.spec.translate.allowed import with_one_command
from deployments.storage.secret.selectors import usable_by
from deployments.storage.secret.services import secrets_missing
from node.capability.rules.money import ABOVE_LIMIT
from node.machine.rules.ledger import STORED
from node.pages.requests import invoke_as_user

PLAN_ORDER = ("needed", "free", "allocated", "committed", *STORED, "used_by_others", "onboarded")
PLAN_WORDS = {
    "needed": "needed in total",
    "volumes": "held by volumes",
    "images": "held by images",
    "kept_containers": "held by kept containers",
    "used_by_others": "used by others on the machine",
}


@sensitive_post_parameters("secret-value")
@login_required
def deployment_new(request: HttpRequest) -> HttpResponse:
    """Show the fields or the editor; a POST does what the pressed button says, and by default deploys."""
    if request.method != "POST":
        return _begin(request)
    form = request.POST
    try:
        draft = posted(get_caller_identity(request), form)
    except Refusal as refusal:
        messages.error(request, refusal.detail_with_hint)
        return redirect(request.path)
    try:
        draft = _with_new_secret(request, draft)
    except Refusal as refusal:
        return _shown(
            request, draft, status=refusal.status, secret_refusal=refusal, secret_name=form.get("secret-name")
        )
    if act := form.get("act"):
        return _edited(request, draft, act)
    planning = "plan" in form or (BUTTON in form and "planned" in form)
    return _plan(request, draft) if planning else _deploy(request, draft)


@require_POST
@login_required
def deployment_summary(request: HttpRequest) -> HttpResponse:
    """Return the parts of the page that answer the form as it is now."""
    try:
        draft = posted(get_caller_identity(request), request.POST)
    except Refusal as refusal:
        return HttpResponse(refusal.detail_with_hint, status=refusal.status, content_type="text/plain")
    return render(
        request, "deployments/form/answers.html", answers(request, draft, _options(request), asks=True)
    )


@require_POST
@login_required
def deployment_check(request: HttpRequest) -> JsonResponse:
    """Return the errors and warnings for the text in the editor, with their lines, without deploying it."""
    source = request.POST.get("source", "")
    done = translated(source)
    if done is None:
        parsed = parse(source)
        # A next version has the secrets of its owner, who may be somebody else.
        missing = {} if "base" in request.POST else _missing_secrets(request, parsed, source)
        return JsonResponse(parsed.document() | missing)
    differs = [problem.document() for problem in with_one_command(done).not_carried]
    errors = [problem.document() for problem in done.errors]
    return JsonResponse({"valid": not errors, "errors": errors, "warnings": differs})


def _missing_secrets(request: HttpRequest, parsed: Parsed, source: str) -> dict[str, object]:
    """Return the errors about missing secrets in a valid text, each at the first line with the name."""
    if parsed.ensemble is None or parsed.faults:
        return {}
    names = sorted(names_in(parsed.ensemble))
    found = []
    for reason in (
        secrets_missing(get_caller_identity(request), {name: [name] for name in names}) if names else ()
    ):
        line = source[: source.find(reason.path)].count("\n") + 1
        # This page needs no command to make a secret.
        hint = re.sub("set it: .*", 'add it under "Secrets"', reason.hint)
        found.append(Problem("", line, 1, reason.message, hint).document())
    return {"valid": False, "errors": found} if found else {}


def _begin(request: HttpRequest) -> HttpResponse:
    query, identity = request.GET, get_caller_identity(request)
    draft = begun(identity, query.get("template", "")).on(query.get("on", ""))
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
        runs = row.owner_id == identity.pk and (
            row.paused or (row.status in states.UNFINISHED and not row.stopping)
        )
        newest = renewed(identity, row.source)
        fields = newest if "newest" in query else in_fields(identity, row.source)
        draft = (
            fields if fields and fields.values.get("name") == row.name else replace(draft, text=row.source)
        )
        # The copy belongs to no team, so it needs the choice itself to stay on this site.
        stays = bool(allowed_sites_for(row.owner, Machines(row.machines), row.team_id).own_only)
        return _shown(
            request,
            draft,
            Options(name=row.name if runs else "", replace=runs, own_machines=stays),
            outdated=row.pk if newest and not fields else "",
        )
    if key := query.get("schedule"):
        return _of_schedule(request, draft, key)
    if example := next((one for one in examples() if one.name == query.get("example")), None):
        return _shown(request, replace(draft, text=example.source))
    if query.get("start"):
        return _shown(request, replace(draft, text=""))
    return _edited(request, draft, TEXT) if query.get("mode") == TEXT else _shown(request, draft)


def _of_schedule(request: HttpRequest, draft: Draft, key: str) -> HttpResponse:
    """Show the ensemble of one of the person's schedules, to replace it. Times that its text has stay there."""
    row = get_object_or_404(get_caller_identity(request).schedules.filter(service=None, one_off={}), pk=key)
    fields, written = in_fields(get_caller_identity(request), row.source), parse(row.source).ensemble
    draft = fields if fields and fields.values.get("name") == row.name else replace(draft, text=row.source)
    options = Options(
        name=row.name,
        team=str(row.team or ""),
        replace=True,
        own_machines=row.machines == Machines.OWN,
        when="" if written and same_times(written.timing, row.timing) else row.when,
        time_zone=row.time_zone,
        if_running=row.if_running,
        if_missed=row.if_missed,
    )
    return _shown(request, draft, options)


def _edited(request: HttpRequest, draft: Draft, act: str) -> HttpResponse:
    """Answer a button that changes only the page."""
    if act == TEXT:
        if draft.fault and not draft.unfilled:
            return _refused(request, draft, draft.fault)
        draft = replace(draft, text="" if draft.fault else draft.source(), machine="")
    elif act == "git":
        try:
            text = text_of_repository(request, request.POST.get("address", ""))
        except Refusal as refusal:
            return _shown(request, draft, status=refusal.status, git_refusal=refusal)
        draft = replace(draft, text=text)
    elif act == FORM and draft.text is not None:
        fields = in_fields(draft.owner, draft.text, draft.template.name)
        if fields is None and draft.text.strip():
            return _shown(request, draft, apart=True)
        fields = fields or begun(draft.owner, draft.template.name)
        draft = replace(fields, sleep_after=draft.sleep_after or fields.sleep_after)
    elif act == "discard-text":
        draft = replace(draft, text=None)
    elif act == "remove-folder":
        draft = draft.changed({FOLDER: ""})
    elif act == "secret":
        return _shown(request, draft, secret_stored=request.POST["secret-name"])
    return _shown(request, draft)


def _with_new_secret(request: HttpRequest, draft: Draft) -> Draft:
    """Store the secret in the form, whichever button has sent it: the page never sends a value back."""
    form = request.POST
    name, value = form.get("secret-name", "").strip(), form.get("secret-value", "")
    if not value and form.get("act") != "secret":
        return draft
    if not (name and value):
        raise Refusal("invalid_request", "a secret needs a name and a value", status=422)
    known = usable_by(get_caller_identity(request)).found.get(name)
    if known and not known.team_id:
        hint = "choose it here, or change its value on the page Secrets"
        raise Refusal("secret_exists", f"you have a secret {name} already", status=409, hint=hint)
    # Browsers send line breaks as CR LF, which no key file has.
    stored = invoke_as_user(request, SECRET_SET, {"Name": name, "Secret": value.replace("\r\n", "\n")})
    return draft.with_secret(stored["Name"])


def _options(request: HttpRequest) -> Options:
    form = request.POST
    return Options(
        # The fields have a name of their own.
        name="" if form.get("mode") == FORM else form.get("running", ""),
        team=form.get("team", ""),
        many=Many.posted(form),
        after=lines_in(form, "after"),
        any_end=bool(form.get("any_end")),
        queue=bool(form.get("queue")),
        replace=bool(form.get("replace")),
        own_machines=form.get("machines") == Machines.OWN,
        when=form.get("when", request.GET.get("when", "")).strip(),
        time_zone=form.get("time_zone", getattr(request.user, "time_zone", "")).strip(),
        if_running=form.get("if_running", ""),
        if_missed=form.get("if_missed", ""),
    )


def _payload(request: HttpRequest, draft: Draft) -> dict[str, object]:
    options = _options(request)
    return {
        "Ensemble": draft.ensemble(),
        "Name": options.name,
        "Queue": options.queue,
        "Replace": options.replace,
        "Team": options.team,
        "After": after_members(options.after, any_end=options.any_end),
        "Agreed": bool(request.POST.get("agreed")),
    } | ({"Machines": Machines.OWN} if options.own_machines else {})


def _deploy(request: HttpRequest, draft: Draft) -> HttpResponse:
    try:
        payload = _payload(request, draft)
        give_posted(request, get_caller_identity(request))
        accept_posted(request)
        options = _options(request)
        if options.times or has_schedule(str(payload["Ensemble"])):
            return _schedule(request, payload | options.times, options.many)
        if options.many:
            return _run_array(request, payload, options.many)
        answer = invoke_as_user(request, NEW, payload)
    except Refusal as refusal:
        if refusal.code == ABOVE_LIMIT:
            return _shown(request, draft, question=refusal.detail)
        if refusal.code == CONSENT_NEEDED:
            return _shown(request, draft, consent=refusal.members["consent"])
        return _refused(request, draft, refusal)
    return redirect("deployment", answer["EnsembleID"])


def _run_array(request: HttpRequest, payload: dict[str, object], many: Many) -> HttpResponse:
    """Submit the ensemble as an array, whose tasks always wait in the queue. Raise Refusal."""
    options = _options(request)
    if options.replace:
        hint = 'empty the fields of "Array", or let the running deployment go on'
        raise Refusal(
            "invalid_array", "an array cannot take the place of a deployment", status=422, hint=hint
        )
    shared = {key: value for key, value in payload.items() if key not in ("Queue", "Replace")}
    return redirect("array", invoke_as_user(request, ARRAY_NEW, shared | many.members)["Array"]["ID"])


def _schedule(request: HttpRequest, payload: dict[str, object], many: Many) -> HttpResponse:
    """Store the ensemble as a schedule. Raise Refusal."""
    if many:
        hint = 'empty the fields of "Array" or of "Schedule"'
        raise Refusal("invalid_array", "an array cannot have a schedule", status=422, hint=hint)
    if payload.pop("After"):
        hint = 'empty the fields of "After" or of "Schedule"'
        raise Refusal("invalid_request", "a schedule cannot wait for other work", status=422, hint=hint)
    del payload["Queue"]  # every run waits for room
    answer = invoke_as_user(request, SCHEDULE_SET, {"Machines": Machines.ACCEPTED} | payload)
    for warning in answer["Warnings"]:
        messages.warning(request, warning)
    return redirect("schedule", answer["Schedule"]["ID"])


def _plan(request: HttpRequest, draft: Draft) -> HttpResponse:
    identity = get_caller_identity(request)
    try:
        give_posted(request, identity)
        answer = invoke_as_user(request, PLAN, _payload(request, draft))
    except Refusal as refusal:
        return _refused(request, draft, refusal)
    amounts = [(f"{item['subject']} needs", item["needed"]) for item in answer["allocations"]]
    amounts += [(PLAN_WORDS.get(name, name), answer["totals"][name]) for name in PLAN_ORDER]
    lacking = lacking_in_text(request, draft.source(), identity) if names_allowance(answer["reasons"]) else []
    if not any(one["site"] for one in answer["placements"]):
        answer["price"] = {}  # the machines of this site cost its people nothing
    return _shown(request, draft, plan=answer, plan_amounts=amounts, lacking=lacking)


def _refused(request: HttpRequest, draft: Draft, refusal: Refusal) -> HttpResponse:
    source = "" if draft.fault else draft.source()
    lacking = (
        lacking_in_text(request, source, get_caller_identity(request))
        if refusal.code == "confinement"
        else []
    )
    problems = [] if draft.fault else problems_of(source, refusal)
    return _shown(request, draft, status=refusal.status, refusal=refusal, problems=problems, lacking=lacking)


def _shown(
    request: HttpRequest, draft: Draft, options: Options | None = None, *, status: int = 200, **more: object
) -> HttpResponse:
    options = options or _options(request)
    context = page(request, draft, options, asks="plan" in more) | more
    return render(request, "deployments/new.html", context, status=status)
