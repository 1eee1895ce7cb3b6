"""The draft of a deployment in a request: the values of a template's fields or a text, and the job's folder.

A request from the fields has no text. The server writes it, so no script stands between the fields and the deployment.
"""

import posixpath
import re
import shlex
from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from functools import cached_property, partial
from typing import Final

from django.http import QueryDict

from capabilities.models import Identity
from capabilities.rules.refusal import Refusal
from deployments.addresses.publishing import (
    build_web_host_patterns,
    build_web_origin_pattern,
    predict_web_addresses,
)
from deployments.app_templates.compose.renderer import (
    RenderedTemplate,
    TemplateAssessment,
    assess_template,
    render_compose_template,
)
from deployments.app_templates.folder import fetch_template_folder
from deployments.app_templates.library import FIRST, JOB, find_template, load_templates
from deployments.app_templates.origin import find_template_origin, format_origin_line
from deployments.app_templates.rules import (
    DATASETS,
    FOLDER,
    IMAGE,
    Kind,
    Template,
    extract_template_values,
    render_template,
)
from deployments.compose.translation import find_compose_service_names
from deployments.ensemble.model import SLEEP_AFTER
from deployments.ensemble.parse import parse_ensemble
from deployments.ensemble.text.editing import (
    dump_yaml_safe_json,
    parse_literal_yaml,
    set_yaml_values,
    unwrap_ensemble_data,
)
from deployments.ensemble.text.placeholders import escape_placeholders
from deployments.pages.editor import convert_to_ensemble_text
from deployments.pages.form import rules
from deployments.pages.form.sections import DATA_PATH, read_mounts_field
from deployments.scripts.chosen_folder import TOP, require_paths_in_job
from deployments.submission.compose_file import build_site_numbers
from deployments.submission.uploaded_project import find_project_execution

PREFIX = "field-"
# `DeploymentDraft.ensemble` adds this to the text of a template.
SLEEP_LINE = re.compile(rf'^{SLEEP_AFTER}: "?([\w.]+)"?\r?\n', re.MULTILINE)
FORM, TEXT = "form", "text"
# The site fills in the fields of these names if they are empty.
SITE_VALUES = {"web_origins": build_web_origin_pattern, "host_names": build_web_host_patterns}

COMMAND: Final = "command"
RESULTS: Final = "results"
_EXECUTION_LINE: Final = re.compile(r"^( +)execution:\n", re.MULTILINE)
_KEEP_LINE: Final = re.compile(rf"^ +keep_changes: {TOP}\r?\n", re.MULTILINE)
_PYTHON_LINE: Final = re.compile(r"^ +python: \{.*\}\r?\n", re.MULTILINE)


def load_site_templates() -> dict[str, Template]:
    """Return the templates by name, also the site's own."""
    return load_templates(fetch_template_folder())


def find_site_template(name: str) -> Template | None:
    """Return a template, also one of a catalogue."""
    return find_template(fetch_template_folder(), name)


@dataclass(frozen=True)
class DeploymentDraft:
    """The state of the page. With a `text`, that counts, and the fields only wait for somebody to return to them.

    `machine` is the peer id of the machine on which all of a text shall run. `typed` are the fields whose values an
    update keeps even if they equal their defaults.
    """

    owner: Identity
    template: Template
    values: Mapping[str, str] = field(default_factory=dict)
    size: str = rules.CUSTOM
    secrets: tuple[str, ...] = ()
    text: str | None = None
    machine: str = ""
    sleep_after: str = ""
    typed: frozenset[str] = frozenset()

    @property
    def mode(self) -> str:
        """`FORM` or `TEXT`."""
        return FORM if self.text is None else TEXT

    @property
    def pinned(self) -> str:
        """The peer id of the machine that the fields name; empty if they leave the choice to the site."""
        return self.values.get(rules.get_first_field_name(self.template, Kind.NODE), "")

    @cached_property
    def fault(self) -> Refusal | None:
        """The fault in one of the fields."""
        try:
            self.source()
        except Refusal as refusal:
            return refusal
        return None

    def source(self) -> str:
        """Return the text to deploy. Raise Refusal `invalid_value`, which names the field."""
        return self.filled.text if self.text is None else self.text

    @property
    def compose_file(self) -> str:
        """Its text, if that is a compose file."""
        is_compose = self.text and find_compose_service_names(self.text) is not None
        return self.source().replace("\r\n", "\n") if is_compose else ""

    @property
    def verdict(self) -> TemplateAssessment:
        """The allowances that its template needs, or why that cannot work here."""
        return assess_template(self.template)

    @cached_property
    def filled(self) -> RenderedTemplate:
        """The ensemble that the fields yield. Raises Refusal."""
        if self.template.head:
            rendered = render_compose_template(
                self.template, self.values, partial(predict_web_addresses, self.owner), build_site_numbers()
            )
            line = format_origin_line(self.owner.did, self.template, self.values, self.typed)
            return replace(rendered, text=line + rendered.text)
        values = rules.derive_name_and_type(self.values) if self.template.name == FIRST else self.values
        values = rules.add_job_defaults(self.template, values)
        for field_name, build_value in SITE_VALUES.items():
            if field_name in self.template.defaults and not values.get(field_name, "").strip():
                values[field_name] = build_value()
        if name := rules.get_first_field_name(self.template, Kind.VARIABLES):
            values[name] = rules.append_secret_lines(values[name], self.secrets)
        if self.template.name == JOB:
            return RenderedTemplate(render_job(self.owner, self.template, values))
        return RenderedTemplate(render_template(self.template, values))

    def ensemble(self) -> str:
        """Return the source as an ensemble, with the chosen machine and idle time. Raise Refusal."""
        text = convert_to_ensemble_text(self.source())
        pins = self.text is not None and self.machine
        if not (pins or self.sleep_after) or (written := parse_ensemble(text).written) is None:
            return text
        root, _ = unwrap_ensemble_data(parse_literal_yaml(text))
        peers = {(*root, "nodes", name, "peer"): self.machine for name in written.nodes if pins}
        return set_yaml_values(
            text, peers | ({(*root, SLEEP_AFTER): self.sleep_after} if self.sleep_after else {})
        )

    def pin_to_machine(self, peer_id: str) -> DeploymentDraft:
        """Return the draft for one machine."""
        where = rules.get_first_field_name(self.template, Kind.NODE)
        return replace(self.with_field_values({where: peer_id}) if where else self, machine=peer_id)

    @property
    def unfilled(self) -> bool:
        """Whether its only fault is that a field is still empty."""
        name = self.fault.members.get("field", "") if self.fault else ""
        return bool(name) and not self.values.get(name, "").strip()

    def with_field_values(self, values: Mapping[str, str]) -> DeploymentDraft:
        """Return the draft with other values in some fields."""
        return replace(self, values={**self.values, **values})

    def with_size(self, size: rules.SizePreset) -> DeploymentDraft:
        """Return the draft with the amounts of a size."""
        return replace(self.with_field_values(rules.build_size_values(self.template, size)), size=size.key)

    def with_data(self, *, dataset: str, volume: str) -> DeploymentDraft:
        """Return the draft that mounts a dataset or else a volume, if its template can."""
        if dataset and not self.template.head:
            return self.with_field_values({DATASETS: shlex.quote(f"{dataset}:{DATA_PATH}")})
        if volume and (mounts_field := rules.get_first_field_name(self.template, Kind.MOUNTS)):
            return self.with_field_values({mounts_field: shlex.quote(f"{volume}:{DATA_PATH}")})
        return self

    def without_machine(self) -> DeploymentDraft:
        """Return the draft without a chosen machine."""
        return (
            self.with_field_values({rules.get_first_field_name(self.template, Kind.NODE): ""})
            if self.pinned
            else self
        )

    def with_secret(self, name: str) -> DeploymentDraft:
        """Return the draft that uses this secret: in the template's field for one, or else as a variable."""
        if own := rules.get_first_field_name(self.template, Kind.SECRET):
            return self.with_field_values({own: name})
        return replace(self, secrets=tuple(dict.fromkeys((*self.secrets, name))))


def _build_draft(owner: Identity, template: Template, values: Mapping[str, str]) -> DeploymentDraft:
    draft = DeploymentDraft(owner, template, {FOLDER: "", **values}, rules.match_size_key(template, values))
    if name := rules.get_first_field_name(template, Kind.VARIABLES):
        rest, secrets = rules.split_secret_lines(values[name])
        return replace(draft.with_field_values({name: rest}), secrets=secrets)
    return draft


def start_draft(owner: Identity, name: str = "") -> DeploymentDraft:
    """Return the draft with which a template begins; that of the first template for an unknown name."""
    template = find_site_template(name or FIRST) or find_site_template(FIRST)
    if template is None:  # no templates are installed
        return DeploymentDraft(owner, Template(name="", title="", about="", text=""), text="")
    return _build_draft(owner, template, template.defaults)


def find_refreshed_draft(owner: Identity, text: str) -> DeploymentDraft | None:
    """Return the compose template of a text as it is today, with the values of that text; None if it has none."""
    if (origin := find_template_origin(owner.did, text)) is None or (
        template := find_site_template(origin.template)
    ) is None:
        return None
    values = {name: origin.values.get(name, default) for name, default in template.defaults.items()}
    line = SLEEP_LINE.search(text)
    draft = _build_draft(owner, template, values)
    return replace(draft, sleep_after=line[1] if line else "", typed=frozenset(origin.values))


def find_form_draft(owner: Identity, text: str, preferred: str = "") -> DeploymentDraft | None:
    """Return the fields that yield this text; None if no template has such. The template `preferred` is preferred."""
    if (line := SLEEP_LINE.search(text)) and (
        rest := find_form_draft(owner, SLEEP_LINE.sub("", text), preferred)
    ):
        return replace(rest, sleep_after=line[1])
    if draft := find_refreshed_draft(owner, text):
        return draft if _yields_text(draft, text) else None
    for template in sorted(load_site_templates().values(), key=lambda candidate: candidate.name != preferred):
        extract_values = extract_job_values if template.name == JOB else extract_template_values
        if not template.head and (values := extract_values(template, text)) is not None:
            draft = _build_draft(owner, template, values)
            # The form would undo what somebody has changed in the Python of a project.
            if values.get(IMAGE) != "" or template.name != JOB or _yields_text(draft, text):
                return draft
    return None


def _yields_text(draft: DeploymentDraft, text: str) -> bool:
    return not draft.fault and draft.source().splitlines() == text.splitlines()


def read_posted_draft(owner: Identity, data: QueryDict) -> DeploymentDraft:
    """Return the draft in a request of the page. Raise Refusal if its fields belong to a template that is gone."""
    name, text = data.get("template", ""), None if data.get("mode") == FORM else data.get("source", "")
    template, machine, sleep_after = (
        find_site_template(name),
        data.get("on", ""),
        data.get(SLEEP_AFTER, "").strip(),
    )
    if template is None:
        if text is None:
            raise Refusal("not_found", f"the site no longer has the template {name[:60]!r}", status=404)
        return replace(start_draft(owner), text=text, machine=machine, sleep_after=sleep_after)
    if text is None and data.get("commit", template.commit) != template.commit:
        raise Refusal(
            "conflict", f"the template {template.name} has just changed", status=409, hint="choose it again"
        )
    values = {key: data.get(PREFIX + key, "") for key in (*template.defaults, FOLDER)}
    for form_field in template.fields:
        if form_field.kind is Kind.MOUNTS:
            values[form_field.name] = read_mounts_field(data, PREFIX + form_field.name)
    if datasets := read_mounts_field(data, PREFIX + DATASETS):
        values[DATASETS] = datasets
    size = rules.find_size(template, data.get("size", ""))
    if size:
        values |= rules.build_size_values(template, size)
    secrets = tuple(dict.fromkeys(data.getlist("secret")))
    return DeploymentDraft(
        owner, template, values, size.key if size else rules.CUSTOM, secrets, text, machine, sleep_after
    )


def render_job(owner: Identity, template: Template, values: Mapping[str, str]) -> str:
    """Return the ensemble for the fields of a job. Raise Refusal that names the field."""
    text, python_line = render_template(template, values), ""
    if not values.get(IMAGE, "named").strip():
        if not values.get(FOLDER):
            raise Refusal("invalid_value", "choose your folder, or name an image", field=FOLDER)
        try:
            execution = find_project_execution(owner, values[FOLDER], tuple(shlex.split(values[COMMAND])))
            places = [*shlex.split(values.get(RESULTS, "")), *_list_mounts(values)]
            require_paths_in_job(execution.command, places)
        except Refusal as refusal:
            field = COMMAND if refusal.code in ("no_script", "path_outside_project") else FOLDER
            raise Refusal("invalid_value", refusal.detail, hint=refusal.hint, field=field) from None
        text = render_template(
            template, {**values, IMAGE: execution.image, COMMAND: shlex.join(execution.command)}
        )
        python_line = f"python: {escape_placeholders(dump_yaml_safe_json(execution.python.document()))}"

    def add_lines(match: re.Match[str]) -> str:
        before = f"{match[1]}keep_changes: {TOP}\n" if _keeps_changes(values) else ""
        return before + match[0] + (f"{match[1]}  {python_line}\n" if python_line else "")

    return _EXECUTION_LINE.sub(add_lines, text, count=1)


def extract_job_values(template: Template, text: str) -> dict[str, str] | None:
    """Return the values with which `render_job` may have written this text."""
    rest, python_lines = _PYTHON_LINE.subn("", _KEEP_LINE.sub("", text))
    values = extract_template_values(template, rest)
    return values | {IMAGE: ""} if values and python_lines else values


def _list_mounts(values: Mapping[str, str]) -> list[str]:
    """Return the paths of its volumes and datasets."""
    mounts = (*shlex.split(values.get("volumes", "")), *shlex.split(values.get(DATASETS, "")))
    return [mount.split(":")[1] for mount in mounts if ":" in mount]


def _keeps_changes(values: Mapping[str, str]) -> bool:
    """Say whether it has a folder that neither a volume nor its results keep as a whole."""
    kept = [posixpath.join(TOP, path) for path in shlex.split(values.get(RESULTS, ""))]
    kept += _list_mounts(values)
    return bool(values.get(FOLDER)) and str(TOP) not in map(posixpath.normpath, kept)
