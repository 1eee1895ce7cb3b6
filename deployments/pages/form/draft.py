"""The draft of a deployment in a request: the values of a template's fields, or a text.

A request from the fields has no text. The server writes it, so no script stands between the fields and the deployment.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from functools import cached_property

from django.conf import settings
from django.http import QueryDict

from capabilities.rules.refusal import Refusal
from deployments.pages.editor import converted
from deployments.pages.form import rules
from deployments.spec.ensemble import parse
from deployments.spec.ensemble.text.editing import data_of, top_of, with_values
from deployments.spec.template.library import FIRST, OWN, templates
from deployments.spec.template.rules import FOLDER, Kind, Template, fill, read

PREFIX = "field-"
FORM, TEXT = "form", "text"


def offered() -> dict[str, Template]:
    """Return the templates by name, also the site's own."""
    return templates(settings.DMS_HOME.path(OWN))


@dataclass(frozen=True)
class Draft:
    """The state of the page. With a `text`, that counts, and the fields only wait for somebody to return to them.

    `machine` is the peer id of the machine on which all of a text shall run.
    """

    template: Template
    values: Mapping[str, str] = field(default_factory=dict)
    size: str = rules.CUSTOM
    secrets: tuple[str, ...] = ()
    text: str | None = None
    machine: str = ""

    @property
    def mode(self) -> str:
        """`FORM` or `TEXT`."""
        return FORM if self.text is None else TEXT

    @property
    def pinned(self) -> str:
        """The peer id of the machine that the fields name; empty if they leave the choice to the site."""
        return self.values.get(rules.first_of(self.template, Kind.NODE), "")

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
        if self.text is not None:
            return self.text
        values = rules.completed(self.values) if self.template.name == FIRST else dict(self.values)
        if name := rules.first_of(self.template, Kind.VARIABLES):
            values[name] = rules.with_secrets(values[name], self.secrets)
        return fill(self.template, values)

    def ensemble(self) -> str:
        """Return the source as an ensemble, on the chosen machine. Raise Refusal."""
        text = converted(self.source())
        if self.text is None or not self.machine or (written := parse(text).written) is None:
            return text
        root, _ = top_of(data_of(text))
        return with_values(text, {(*root, "nodes", name, "peer"): self.machine for name in written.nodes})

    def on(self, peer_id: str) -> Draft:
        """Return the draft for one machine."""
        where = rules.first_of(self.template, Kind.NODE)
        return replace(self.changed({where: peer_id}) if where else self, machine=peer_id)

    @property
    def unfilled(self) -> bool:
        """Whether its only fault is that a field is still empty."""
        name = self.fault.members.get("field", "") if self.fault else ""
        return bool(name) and not self.values.get(name, "").strip()

    def changed(self, values: Mapping[str, str]) -> Draft:
        """Return the draft with other values in some fields."""
        return replace(self, values={**self.values, **values})

    def anywhere(self) -> Draft:
        """Return the draft without a chosen machine."""
        return self.changed({rules.first_of(self.template, Kind.NODE): ""}) if self.pinned else self

    def with_secret(self, name: str) -> Draft:
        """Return the draft that uses this secret: in the template's field for one, or else as a variable."""
        if own := rules.first_of(self.template, Kind.SECRET):
            return self.changed({own: name})
        return replace(self, secrets=tuple(dict.fromkeys((*self.secrets, name))))


def _with_values(template: Template, values: Mapping[str, str]) -> Draft:
    draft = Draft(template, {FOLDER: "", **values}, rules.size_in(template, values))
    if name := rules.first_of(template, Kind.VARIABLES):
        rest, secrets = rules.without_secrets(values[name])
        return replace(draft.changed({name: rest}), secrets=secrets)
    return draft


def begun(name: str = "") -> Draft:
    """Return the draft with which a template begins; that of the first template for an unknown name."""
    found = offered()
    template = found.get(name) or found.get(FIRST)
    if template is None:  # no templates are installed
        return Draft(Template(name="", title="", about="", text=""), text="")
    return _with_values(template, template.defaults)


def in_fields(text: str, first: str = "") -> Draft | None:
    """Return the fields that yield this text; None if no template has such. The template `first` is preferred."""
    for template in sorted(offered().values(), key=lambda one: one.name != first):
        if (values := read(template, text)) is not None:
            return _with_values(template, values)
    return None


def posted(data: QueryDict) -> Draft:
    """Return the draft in a request of the page. Raise Refusal if its fields belong to a template that is gone."""
    name, text = data.get("template", ""), None if data.get("mode") == FORM else data.get("source", "")
    template = offered().get(name)
    if template is None:
        if text is None:
            raise Refusal("not_found", f"the site no longer has the template {name[:60]!r}", status=404)
        return replace(begun(), text=text, machine=data.get("on", ""))
    values = {key: data.get(PREFIX + key, "") for key in (*template.defaults, FOLDER)}
    size = next((one for one in rules.sizes_of(template) if one.key == data.get("size")), None)
    if size:
        values |= rules.amounts_in(template, size)
    secrets = tuple(dict.fromkeys(data.getlist("secret")))
    return Draft(template, values, size.key if size else rules.CUSTOM, secrets, text, data.get("on", ""))
