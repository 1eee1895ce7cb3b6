"""Behaviors with which programs use the templates of the form."""

import re
from dataclasses import replace

from pydantic import Field

from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal, not_found
from deployments.app_templates.catalogue import TemplateCard
from deployments.app_templates.folder import fetch_template_folder
from deployments.app_templates.library import (
    add_verdicts,
    complete_templates,
    list_template_cards,
    search_template_cards,
)
from deployments.app_templates.origin import list_unasked_changes
from deployments.app_templates.rules import FOLDER, Kind, Template, summarize_template_names
from deployments.formats.entries import is_digest
from deployments.messages import ON_HELP
from deployments.pages.form.draft import (
    DeploymentDraft,
    find_form_draft,
    find_refreshed_draft,
    find_site_template,
)
from deployments.pages.form.rules import get_first_field_name
from deployments.selectors import visible_to
from deployments.submission.submitted_file import parse_submitted_file
from node.actors.registry import Call, behavior
from node.actors.rules.message import Message
from node.peers.selectors.machines import MachineNames, is_peer_id

SITE_LINE = re.compile(r'^site: "(did:[\w:]+)"\n', re.MULTILINE)


class FieldView(Message):
    """One field of a template."""

    name: str = Field(alias="Name")
    label: str = Field(alias="Label")
    kind: Kind = Field(alias="Kind")
    default: str = Field(alias="Default")
    required: bool = Field(alias="Required")
    description: str = Field(alias="Description")


class TemplateView(Message):
    """A template with its fields."""

    name: str = Field(alias="Name")
    about: str = Field(alias="About")
    group: str = Field(alias="Group")
    allowances: list[str] = Field(alias="Allowances", description="Those that a compose template needs.")
    obstacle: str = Field(alias="Obstacle", description="Why it cannot work here; empty if it can.")
    fields: list[FieldView] = Field(
        alias="Fields", description="Those of a catalogue's template come only for `Name`."
    )


class TemplatesRequest(Message):
    """One template, or those that match."""

    name: str = Field("", alias="Name", max_length=200)
    search: str = Field(
        "", alias="Search", max_length=200, description="Words in its name, description or tags."
    )
    group: str = Field("", alias="Group", max_length=200)


class TemplatesResponse(Message):
    """The templates that come with the site, and those that it has added."""

    templates: list[TemplateView] = Field(alias="Templates")


class FillRequest(Message):
    """A template, and values for some of its fields."""

    name: str = Field(alias="Name", max_length=200)
    values: dict[str, str] = Field(
        default_factory=dict, alias="Values", description="As typed into the form."
    )
    update: bool = Field(
        False,
        alias="Update",
        description="The other fields keep the values of the caller's deployment of the same name.",
    )
    sleep_after: str = Field(
        "", alias="SleepAfter", max_length=20, description="A time such as 30m, or never."
    )
    on: str = Field("", alias="On", max_length=200, description=ON_HELP)
    folder: str = Field(
        "",
        alias="Folder",
        max_length=200,
        description="The digest of an upload, in a copy of which it works.",
    )


class FillResponse(Message):
    """The text to deploy."""

    ensemble: str = Field(alias="Ensemble")
    addresses: list[str] = Field(
        alias="Addresses", description="The web addresses that its programs are told."
    )
    allowances: list[str] = Field(alias="Allowances", description="Those that a compose template needs.")
    differences: list[str] = Field(
        alias="Differences", description="The fields of its compose file that differ here."
    )
    unasked_changes: list[str] = Field(
        alias="UnaskedChanges",
        description="The lines that `Update` removes (-) or adds (+) although no value asks for it: "
        "manual edits, new defaults, and other changes of a compose template.",
    )


@behavior("/dms/node/deployment/list/templates", request=TemplatesRequest, response=TemplatesResponse)
def templates_list(call: Call, request: TemplatesRequest) -> TemplatesResponse:
    """List the templates for new deployments."""
    if request.name:
        template = _require_template(request.name)
        return TemplatesResponse(
            templates=[_build_template_view(TemplateCard.from_template(template), template)]
        )
    folder = fetch_template_folder()
    matches = search_template_cards(list_template_cards(folder), request.search)
    group_cards = add_verdicts(folder, [card for card in matches if card.is_in_group(request.group)])
    local_templates = complete_templates(folder, (card.name for card in group_cards))
    return TemplatesResponse(
        templates=[_build_template_view(card, local_templates.get(card.name)) for card in group_cards]
    )


@behavior("/dms/node/deployment/plan/template", request=FillRequest, response=FillResponse)
def template_fill(call: Call, request: FillRequest) -> FillResponse:
    """Return the ensemble that a template yields with these values. Nothing is deployed."""
    template = _require_template(request.name)
    if unknown := sorted(request.values.keys() - template.defaults.keys()):
        text, hint = (
            f"{template.name} has no field {unknown[0][:60]!r}",
            f"it has {', '.join(template.defaults)}",
        )
        raise Refusal("invalid_value", text, status=422, hint=hint)
    values = request.values | _build_folder_value(template, request.folder)
    machine_field = get_first_field_name(template, Kind.NODE)
    on = request.on or values.get(machine_field, "").strip()
    if on and machine_field:
        # One machine goes into the template's own field, where a later update finds it again.
        peer_ids = (on,) if is_peer_id(on) else MachineNames().require_place(on).peer_ids
        values[machine_field], on = (peer_ids[0], "") if len(peer_ids) == 1 else ("", on)
    draft = DeploymentDraft(call.invoker, template, template.defaults | values)
    unasked_changes = []
    if request.update:
        deployed, site, text = _load_deployed_draft(draft)
        draft = deployed.with_field_values(values)
        if template.head:  # other templates are updated only if they still yield the deployed text
            # A new required field has no value before this update.
            refreshed = draft if deployed.fault else deployed
            unasked_changes = list_unasked_changes(text, refreshed.ensemble(), draft.ensemble())
        if not on and machine_field not in values:
            on = site
    typed = draft.typed.union(values)
    draft = replace(draft, sleep_after=request.sleep_after or draft.sleep_after, typed=typed)
    return FillResponse(
        ensemble=parse_submitted_file(draft.ensemble(), on=on).text if on else draft.ensemble(),
        addresses=list(draft.filled.urls),
        allowances=list(draft.filled.allowances),
        differences=list(draft.filled.differences),
        unasked_changes=unasked_changes,
    )


def _build_folder_value(template: Template, digest: str) -> dict[str, str]:
    if not digest:
        return {}
    if not is_digest(digest):
        raise Refusal(
            "invalid_value", "Folder: this is no digest", status=422, hint="upload the folder first"
        )
    if template.head or "execution:" not in map(str.strip, template.text.splitlines()):
        hint = f"deploy it, and bring the files into one of its volumes: {DMS} volumes sync FOLDER VOLUME"
        raise Refusal("invalid_value", f"{template.name} has no place for a folder", status=422, hint=hint)
    return {FOLDER: digest}


def _load_deployed_draft(draft: DeploymentDraft) -> tuple[DeploymentDraft, str, str]:
    """Return the template with the values of the owner's deployment of the draft's name, its `site`, and its text."""
    owner, name = draft.owner, draft.values.get("name", "")
    rows = visible_to(owner).filter(owner=owner, name=name, site="")
    if (deployment := rows.order_by("-created_at").first()) is None:
        raise not_found("deployment", name)
    site_line, text = SITE_LINE.search(deployment.source), SITE_LINE.sub("", deployment.source)
    deployed = find_refreshed_draft(owner, text) or find_form_draft(owner, text, draft.template.name)
    if deployed is None or deployed.template.name != draft.template.name:
        message = f"the text of {name} is not one of the template {draft.template.name}"
        raise Refusal("invalid_value", message, status=422, hint=f"{DMS} apply changes any deployment")
    return deployed.with_field_values({"name": name}), site_line[1] if site_line else "", text


def _require_template(name: str) -> Template:
    if template := find_site_template(name):
        return template
    refusal = not_found("template", name)
    similar = [
        card.name for card in search_template_cards(list_template_cards(fetch_template_folder()), name)
    ]
    refusal.hint = (
        f"the site has {summarize_template_names(similar)}"
        if similar
        else f"{DMS} site template show lists all"
    )
    raise refusal


def _build_template_view(card: TemplateCard, template: Template | None) -> TemplateView:
    return TemplateView(
        name=card.name,
        about=card.about,
        group=card.group,
        allowances=list(card.verdict.allowances),
        obstacle=card.verdict.obstacle,
        fields=[
            FieldView(
                name=field.name,
                label=field.label,
                kind=field.kind,
                default=field.default,
                required=field.required,
                description=field.description,
            )
            for field in (template.fields if template else ())
        ],
    )
