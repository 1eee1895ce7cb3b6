"""The pages "Change", "Continue", "Versions" and "Roll back". A text is not applied before its review was shown."""

import re
import shlex
from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import cached_property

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
from deployments.ensemble.model import Ensemble
from deployments.ensemble.parse import parse_ensemble
from deployments.ensemble.text.editing import KeyPath, parse_literal_yaml, set_yaml_values
from deployments.ensemble.text.placeholders import unescape_placeholders
from deployments.formats.attached_compose_file import attach_compose_file
from deployments.models import Deployment, Version
from deployments.pages.editor import convert_to_ensemble_text, list_editor_problems
from deployments.pages.rules import parse_variable_lines, read_service_settings
from deployments.pages.tabs.header import DeploymentHeader
from deployments.rules.overrides import list_edited_settings
from deployments.selectors import describe_access_denial, visible_to
from deployments.submission.kept_options import build_placement_edits
from deployments.updates import selectors
from deployments.updates.messages import NUMBER_MAX, ChangePlanResponse
from deployments.updates.pages.corrected_files import UnfinishedJob
from deployments.updates.pages.forms import (
    ServiceForm,
    apply_service_forms,
    bind_service_forms,
    build_service_forms,
)
from deployments.updates.rules.difference import Difference, Fate, Item
from deployments.updates.rules.text_diff import TextDifference, compute_text_difference, merge_three_way
from deployments.updates.selectors import UPDATE, Entry, build_history_entries, defer_version_documents
from deployments.versions.selectors import find_compose_file, load_version_ensemble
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

_NUMBER = re.compile(r"-[0-9]+$")
_ORDER = (Fate.CHANGES, Fate.COMES, Fate.GOES, Fate.STAYS)


@dataclass(frozen=True)
class ComposeEditor:
    """Converts between the compose files and the ensembles of a deployment, starting from one of its versions."""

    version: Version

    @cached_property
    def stored_file(self) -> str:
        """The compose file from which the version descends; empty if there is none."""
        return find_compose_file(self.version)

    def translate(self, text: str) -> str:
        """Return the ensemble for a text. A machine that was chosen outside the file stays. Raise Refusal."""
        translation = convert_to_ensemble_text(text, self.version.deployment)
        if translation == text or self._chosen_placement is None:
            return translation
        written = _parse_written(translation)
        if written is None or _is_pinned(written):
            return translation
        return set_yaml_values(translation, build_placement_edits(written, self._chosen_placement))

    def express_as_compose(self, ensemble_text: str, compose_file: str = "") -> str:
        """Return a compose file, by default the stored one, with the settings of an ensemble.

        It is empty if no such file yields that ensemble, as when the file needs others from the person's computer.
        """
        compose_file = compose_file or self.stored_file
        if not compose_file or (wanted := _parse_written(ensemble_text)) is None:
            return ""
        try:
            translation = self.translate(compose_file)
            if _parse_written(translation) == wanted:
                return compose_file
            edited = _write_changed_settings(compose_file, translation, ensemble_text)
            return edited if _parse_written(self.translate(edited)) == wanted else ""
        except Refusal:
            return ""

    @cached_property
    def _chosen_placement(self) -> Ensemble | None:
        """The version's ensemble, if something other than its compose file has tied it to machines."""
        current = _parse_written(self.version.source) if self.stored_file else None
        if current is None or not _is_pinned(current):
            return None
        try:
            own = _parse_written(convert_to_ensemble_text(self.stored_file, self.version.deployment))
        except Refusal:
            return None
        return None if own is None or _is_pinned(own) else current


@dataclass(frozen=True, slots=True)
class DifferenceLine:
    """The copies of a service to which the same happens."""

    names: list[str]
    item: Item


@dataclass(frozen=True, slots=True)
class VersionDraft:
    """A text, and the number of the version from which somebody began it.

    `overtaken` is the version that has become the wanted one since. With `combined`, the text has its changes, too.
    `compose_file` yields the text, and is what the person reads and edits.
    """

    text: str
    base: int
    overtaken: Entry | None = None
    since: int = 0
    combined: bool = False
    compose_file: str = ""

    @property
    def shown(self) -> str:
        """The text for the editor."""
        return self.compose_file or self.text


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


def group_difference_lines(difference: Difference) -> list[DifferenceLine]:
    """Return the lines of a difference's table, with those that stay as they are at its end."""
    lines: dict[Item, DifferenceLine] = {}
    for item in sorted(
        difference.allocations, key=lambda change: (_ORDER.index(change.fate), not change.members)
    ):
        alike = replace(item, name=_NUMBER.sub("", item.name))
        lines.setdefault(alike, DifferenceLine([], item)).names.append(item.name)
    return list(lines.values())


def list_allocations_with_gap(lines: Iterable[DifferenceLine]) -> list[str]:
    """Return the allocations that end before their successors start."""
    return [name for line in lines if line.item.gap for name in line.names]


def rebase_draft(deployment: Deployment, draft: VersionDraft) -> VersionDraft:
    """Return the draft as one of the wanted version. It takes in the changes of that, if they are at other lines."""
    wanted = deployment.version
    if draft.base == wanted.number:
        return draft
    [entry] = build_history_entries(defer_version_documents(deployment.versions.filter(pk=wanted.pk)))
    # A higher base has failed. Its changes are what the draft is about, so they must not be merged away.
    base = deployment.versions.filter(number=draft.base, number__lt=wanted.number).first()
    text = merge_three_way(base.source, draft.text, wanted.source) if base else None
    combined = text is not None and parse_ensemble(text, stored=True).ensemble is not None
    return VersionDraft(text if text and combined else draft.text, wanted.number, entry, draft.base, combined)


def express_version_as_compose(version: Version) -> str:
    """Return the compose file that yields a version; empty if there is none."""
    return ComposeEditor(version).express_as_compose(version.source)


def _parse_written(text: str) -> Ensemble | None:
    parsed = parse_ensemble(text, stored=True)
    return parsed.written or parsed.ensemble


def _is_pinned(ensemble: Ensemble) -> bool:
    return bool(ensemble.site) or any(node.peer for node in ensemble.nodes.values())


def _write_changed_settings(compose_file: str, translation: str, ensemble_text: str) -> str:
    """Return the compose file with what the service forms, `scale` or a hook have changed in its translation."""
    document = parse_literal_yaml(compose_file)
    services = document.get("services") if isinstance(document, dict) else None
    before = {settings.service: settings.values for settings in read_service_settings(translation)}
    edits: dict[KeyPath, object] = {}
    for settings in read_service_settings(ensemble_text):
        name = settings.service
        if name in before and isinstance(services, dict) and isinstance(service := services.get(name), dict):
            fields = _iter_changed_fields(service, before[name], settings.values)
            edits |= {("services", name, *path): value for path, value in fields}
    return set_yaml_values(compose_file, edits)


def _iter_changed_fields(
    service: Mapping[str, object], before: Mapping[str, str], after: Mapping[str, str]
) -> Iterator[tuple[KeyPath, object]]:
    changed = {name: value for name, value in after.items() if value != before.get(name)}
    if "image" in changed:
        yield ("image",), changed["image"]
    if "command" in changed:
        yield ("command",), list(map(_escape_for_compose, shlex.split(changed["command"])))
    if "copies" in changed:
        yield ("scale",) if "scale" in service else ("deploy", "replicas"), int(changed["copies"])
    if "ports" in changed:
        yield ("ports",), changed["ports"].split()
    if "cores" in changed and "cpus" in service:
        yield ("cpus",), float(changed["cores"])
    if "variables" in changed:
        old, new = (_read_variables(values["variables"]) for values in (before, after))
        written = environment if isinstance(environment := service.get("environment"), dict) else {}
        if list(written) == list(new):
            yield from ((("environment", key), value) for key, value in new.items() if old.get(key) != value)
        else:  # the order counts, too
            kept = {key: value for key, value in written.items() if key in new and old.get(key) == new[key]}
            yield ("environment",), new | kept


def _read_variables(lines: str) -> dict[str, str]:
    entries = (entry.partition("=") for entry in parse_variable_lines(lines))
    return {name: _escape_for_compose(value) for name, _, value in entries}


def _escape_for_compose(text: str) -> str:
    return text if "${secret:" in text else unescape_placeholders(text).replace("$", "$$")
