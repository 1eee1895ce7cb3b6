"""The context of the page "New deployment", and of the parts of it that answer while somebody types."""

import re
from contextlib import suppress
from dataclasses import dataclass, replace
from typing import Final
from urllib.parse import urlencode

from django.http import HttpRequest
from django.utils import timezone

from capabilities.caller import get_caller_identity
from capabilities.rules.refusal import Refusal
from deployments.app_templates.folder import fetch_template_folder
from deployments.app_templates.library import FIRST, JOB, list_catalogue_cards
from deployments.app_templates.rules import DATASETS, FOLDER, MORE, Kind, Template, TemplateField
from deployments.compose.translation import find_compose_service_names
from deployments.datasets.selectors import iter_dataset_mounts
from deployments.ensemble.model import Timing
from deployments.ensemble.parse import has_schedule, parse_ensemble
from deployments.ensemble.schema import list_keyword_groups
from deployments.pages.editor import convert_to_ensemble_text
from deployments.pages.examples import load_examples
from deployments.pages.form import rules
from deployments.pages.form.draft import FORM, PREFIX, DeploymentDraft, load_site_templates
from deployments.pages.form.machine_choices import SizeOffer, resolve_machine_name
from deployments.pages.form.predecessors import list_predecessor_options, preview_waits
from deployments.pages.form.sections import (
    ARRAY_NEW,
    ArrayFields,
    MountPicker,
    build_dataset_picker,
    build_volume_picker,
)
from deployments.pages.form.summary import DeployFormOptions, DraftPlanner, RecentBids
from deployments.pages.rules import COMPOSE_KEYWORDS
from deployments.schedules.rules import CHOICES, format_times_in_zone, parse_valid_recurrence
from deployments.secrets.selectors import load_usable_secrets
from deployments.sharing.teams import list_permitted_teams
from deployments.volumes.selectors import list_mountable_volumes
from node.actors.invocation import can_invoke
from node.peers.selectors.machines import select_nameable_sites
from node.selectors import get_own_site_name

NEW: Final = "/dms/node/deployment/new"
PLAN: Final = "/dms/node/deployment/plan"
SCHEDULE_SET: Final = "/dms/node/deployment/schedule/set"
SECRET_SET: Final = "/dms/node/deployment/secret/set"  # noqa: S105
# The icons of our templates, in the order in which the page offers them.
ICONS: Final = {
    FIRST: "box",
    JOB: "player-play",
    "jupyterlab": "notebook",
    "vs-code": "code",
    "workspace": "terminal-2",
    "pytorch": "flame",
    "torchrun": "flame",
    "dask": "topology-star-3",
    "mlflow": "chart-line",
    "ollama": "message",
    "llama-cpp": "message",
    "vllm": "cpu",
    "postgresql": "database",
    "minio": "archive",
    "static-site": "world",
}
# The image, the job and one app. The compose file and the Git address stand before them.
TILES: Final = 3
ROWS_OPEN: Final = 6
# Fields about files come after those about what runs and where, except for the results of a job.
OF_FILES: Final = (Kind.PATHS, Kind.MOUNTS, Kind.VOLUME, Kind.SECRET)


@dataclass(frozen=True, slots=True)
class TemplateTile:
    """A template with its icon."""

    template: Template
    icon: str

    @property
    def brief(self) -> str:
        """The beginning of its description, which fits on the tile."""
        return re.split(r"[.,] |\.$", self.template.about, maxsplit=1)[0]


@dataclass(frozen=True, slots=True)
class FieldRow:
    """A field with its value, and what is wrong with that."""

    field: TemplateField
    value: str
    fault: Refusal | None = None
    picker: MountPicker | None = None


def build_summary_context(
    request: HttpRequest, draft: DeploymentDraft, options: DeployFormOptions, *, may_request: bool
) -> dict[str, object]:
    """Return the summary, the sizes and the machines. `may_request`: other sites may be asked, which takes time."""
    identity = get_caller_identity(request)
    context: dict[str, object] = {
        "asked": draft,
        "options": options,
        "glyph": ICONS.get(draft.template.name, "box") if draft.mode == FORM else "code",
        "where": rules.get_first_field_name(draft.template, Kind.NODE),
        "takes_secrets": any(
            form_field.kind in (Kind.VARIABLES, Kind.SECRET) for form_field in draft.template.fields
        ),
        "site_name": get_own_site_name(),
        "sizes": [SizeOffer(size) for size in rules.list_size_presets(draft.template)],
        "wrong": draft.fault.members.get("field", "") if draft.fault else "",
    }
    context |= _build_array_context(options.many, draft)
    context |= _build_schedule_context(options)
    if not can_invoke(identity, PLAN):
        return context | {"command": _format_command(draft, options)}
    planner = DraftPlanner(identity, options, RecentBids(may_request=may_request))
    summary = planner.summarize(draft)
    offers_queue = bool(summary.plan and summary.plan.would_queue) and not options.always_queues
    context |= {
        "summary": summary,
        "own_only": planner.own_only,
        "offers_queue": offers_queue,
        "command": _format_command(
            draft, replace(options, queue=offers_queue and not options.queue_declined)
        ),
    }
    if summary.plan:
        trial = summary.plan.trial
        context["results"] = [path for spec in trial.ensemble.allocations.values() for path in spec.results]
        context["projects"] = [
            spec.workload for spec in trial.ensemble.allocations.values() if spec.workload.python
        ]
        context["keeps_changes"] = any(spec.keep_changes for spec in trial.ensemble.allocations.values())
        context["datasets"] = list(iter_dataset_mounts(trial.ensemble.allocations.values()))
        try:
            context["waits"] = preview_waits(identity, trial.deployment.name, trial.ensemble, options)
        except Refusal as refusal:
            context["after_fault"] = refusal
    if draft.mode == FORM:
        places = (
            planner.list_machine_choices(draft)
            if rules.get_first_field_name(draft.template, Kind.NODE)
            else []
        )
        context |= {
            "sizes": planner.list_size_offers(draft),
            "cards": planner.list_cards(draft),
            "places": places,
        }
    return context | {"pending": bool(planner.bids.unasked)}


def _format_command(draft: DeploymentDraft, options: DeployFormOptions) -> str:
    """Return the command line that does what the form would; empty while the draft has an error."""
    arguments = options.words if options.when else [*options.words, "--wait"]
    try:
        return rules.format_deploy_command(draft.ensemble(), arguments)
    except Refusal:
        return ""


def _build_array_context(array_fields: ArrayFields, draft: DeploymentDraft) -> dict[str, object]:
    """Return the form's array in words, or what is wrong with it."""
    if not array_fields:
        return {}
    ensemble = None
    with suppress(Refusal):  # the summary tells the faults of the text
        ensemble = parse_ensemble(convert_to_ensemble_text(draft.source())).ensemble
    try:
        return {"many": array_fields, "many_told": array_fields.describe(ensemble)}
    except Refusal as refusal:
        return {"many": array_fields, "many_fault": refusal}


def _build_schedule_context(options: DeployFormOptions) -> dict[str, object]:
    """Return the form's schedule in words with its next times, or what is wrong with it."""
    if not options.when:
        return {}
    try:
        recurrence = parse_valid_recurrence(Timing(options.when, time_zone=options.time_zone))
    except Refusal as refusal:
        return {"when_fault": refusal}
    return {
        "when_words": recurrence.words,
        "when_next": format_times_in_zone(recurrence.list_next_due(timezone.now(), 3), recurrence.zone),
    }


def build_form_context(
    request: HttpRequest, draft: DeploymentDraft, options: DeployFormOptions, *, may_request: bool
) -> dict[str, object]:
    """Return the context of the whole page; see `answers` for `may_request`."""
    identity = get_caller_identity(request)
    tiles = _list_tiles(draft)
    usable = sorted({row.full_name for row in load_usable_secrets(identity).found.values()})
    context: dict[str, object] = {
        "is_job": draft.mode == FORM and draft.template.name == JOB,
        "tiles": tiles[:TILES],
        "more_tiles": tiles[TILES:],
        "more_count": sum(not tile.template.catalogue for tile in tiles)
        + len(list_catalogue_cards(fetch_template_folder()))
        - TILES,
        "may_deploy": can_invoke(identity, NEW),
        "may_array": can_invoke(identity, ARRAY_NEW),
        "may_set_secret": can_invoke(identity, SECRET_SET),
        "teams": list_permitted_teams(identity, NEW),
        "pooled": select_nameable_sites().exists(),
        "secrets": usable,
        "may_schedule": can_invoke(identity, SCHEDULE_SET),
        "scheduling": bool(options.when) or has_schedule(draft.text or ""),
        "choices": CHOICES,
        "start": request.POST.get("start", request.GET.get("start", "")),
        "and_on": _format_kept_query(request, draft),
        "after_picker": MountPicker.build("after", list_predecessor_options(identity), options.after),
    }
    if draft.mode == FORM:
        context |= _group_field_rows(draft, sent=request.method == "POST") | {
            "volumes": sorted({volume.name for volume in list_mountable_volumes(identity)})
        }
        if not (draft.template.head or identity.is_guest_account):
            context["dataset_picker"] = build_dataset_picker(
                identity, PREFIX + DATASETS, draft.values.get(DATASETS, "")
            )
    else:
        context |= {"source": draft.text, "examples": load_examples(), "keywords": list_keyword_groups()}
        context["compose_keywords"] = COMPOSE_KEYWORDS
        context["is_compose"] = not draft.text or find_compose_service_names(draft.text) is not None
        context["machine_name"] = draft.machine and resolve_machine_name(draft.machine)
    return context | build_summary_context(request, draft, options, may_request=may_request)


def _format_kept_query(request: HttpRequest, draft: DeploymentDraft) -> str:
    """Return the end of a query that keeps the chosen machine and data when the person picks another template."""
    kept = {"on": draft.pinned or draft.machine} | {
        key: request.GET.get(key, "") for key in ("dataset", "volume", "after")
    }
    return "".join(f"&{urlencode({key: value})}" for key, value in kept.items() if value)


def _list_tiles(draft: DeploymentDraft) -> list[TemplateTile]:
    """Return all templates. The chosen one is among the first, which are in view."""
    order = {name: number for number, name in enumerate(ICONS)}
    templates = load_site_templates()
    if draft.template.head:
        templates[draft.template.name] = draft.template
    ordered = sorted(templates.values(), key=lambda template: order.get(template.name, len(order)))
    if draft.template in ordered[TILES:]:
        ordered.remove(draft.template)
        ordered.insert(TILES - 1, draft.template)
    return [TemplateTile(template, ICONS.get(template.name, "box")) for template in ordered]


def _choose_field_group(form_field: TemplateField, *, is_job: bool) -> str:
    if form_field.category == MORE:
        return "more"
    if is_job and form_field.kind is Kind.PATHS:
        return "first"
    return "files" if form_field.kind in OF_FILES else "first"


def _group_field_rows(draft: DeploymentDraft, *, sent: bool) -> dict[str, object]:
    """Return the fields in groups. An empty one is no fault until the form was `sent`."""
    template, error = draft.template, draft.fault if sent or not draft.unfilled else None
    groups: dict[str, list[FieldRow]] = {"first": [], "amounts": [], "files": [], "more": []}
    amounts, where = rules.list_resource_fields(template), rules.get_first_field_name(template, Kind.NODE)
    is_job = rules.is_job_template(template) and not template.head
    for form_field in template.fields:
        group = _choose_field_group(form_field, is_job=is_job)
        field_error = error if error and error.members.get("field") == form_field.name else None
        value, picker = draft.values[form_field.name], None
        if form_field.kind is Kind.MOUNTS:
            picker = build_volume_picker(draft.owner, PREFIX + form_field.name, value)
        if form_field.name != where:
            groups["amounts" if form_field in amounts else group].append(
                FieldRow(form_field, value, field_error, picker)
            )
    in_view = len(groups["first"]) + len(groups["files"]) + bool(amounts) + bool(where)
    secret_field = draft.values.get(rules.get_first_field_name(template, Kind.SECRET))
    folder_in_view = is_job or (not template.head and in_view + (secret_field is not None) < ROWS_OPEN)
    changed = any(row.fault or row.value.strip() != row.field.default for row in groups["more"])
    return {
        "rows": groups,
        "folder_in_view": folder_in_view,
        "folder_first": is_job,
        "more_open": changed
        or draft.secrets
        or draft.values.get(DATASETS)
        or (draft.values.get(FOLDER) and not folder_in_view),
        "secret_variables": bool(rules.get_first_field_name(template, Kind.VARIABLES)),
        "secret_field": secret_field,
        "secrets_in_view": secret_field is not None,
    }
