"""The draft of a deployment in a request: the values of a template's fields, or a text.

A request from the fields has no text. The server writes it, so no script stands between the fields and the deployment.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from functools import cached_property, partial

from django.http import QueryDict

from capabilities.models import Identity
from capabilities.rules.refusal import Refusal
from deployments.access.open.claims import addresses_foreseen
from deployments.pages.editor import converted, site_numbers
from deployments.pages.form import rules
from deployments.spec.ensemble import parse
from deployments.spec.ensemble.model import SLEEP_AFTER
from deployments.spec.ensemble.text.editing import data_of, top_of, with_values
from deployments.spec.template.compose.filling import Filled, Verdict, filled, verdict_of
from deployments.spec.template.folder import own_folder
from deployments.spec.template.library import FIRST, template_named, templates
from deployments.spec.template.origin import origin_line, origin_of
from deployments.spec.template.rules import FOLDER, Kind, Template, fill, read

PREFIX = "field-"
# `Draft.ensemble` adds this to the text of a template.
SLEEP_LINE = re.compile(rf'^{SLEEP_AFTER}: "?([\w.]+)"?\r?\n', re.MULTILINE)
FORM, TEXT = "form", "text"


def offered() -> dict[str, Template]:
    """Return the templates by name, also the site's own."""
    return templates(own_folder())


def named(name: str) -> Template | None:
    """Return a template, also one of a catalogue."""
    return template_named(own_folder(), name)


@dataclass(frozen=True)
class Draft:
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
        return self.filled.text if self.text is None else self.text

    @property
    def verdict(self) -> Verdict:
        """The allowances that its template needs, or why that cannot work here."""
        return verdict_of(self.template)

    @cached_property
    def filled(self) -> Filled:
        """The ensemble that the fields yield. Raises Refusal."""
        if self.template.head:
            made = filled(self.template, self.values, partial(addresses_foreseen, self.owner), site_numbers())
            line = origin_line(self.owner.did, self.template, self.values, self.typed)
            return replace(made, text=line + made.text)
        values = rules.completed(self.values) if self.template.name == FIRST else dict(self.values)
        if name := rules.first_of(self.template, Kind.VARIABLES):
            values[name] = rules.with_secrets(values[name], self.secrets)
        return Filled(fill(self.template, values))

    def ensemble(self) -> str:
        """Return the source as an ensemble, with the chosen machine and idle time. Raise Refusal."""
        text = converted(self.source())
        pins = self.text is not None and self.machine
        if not (pins or self.sleep_after) or (written := parse(text).written) is None:
            return text
        root, _ = top_of(data_of(text))
        peers = {(*root, "nodes", name, "peer"): self.machine for name in written.nodes if pins}
        return with_values(
            text, peers | ({(*root, SLEEP_AFTER): self.sleep_after} if self.sleep_after else {})
        )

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


def _with_values(owner: Identity, template: Template, values: Mapping[str, str]) -> Draft:
    draft = Draft(owner, template, {FOLDER: "", **values}, rules.size_in(template, values))
    if name := rules.first_of(template, Kind.VARIABLES):
        rest, secrets = rules.without_secrets(values[name])
        return replace(draft.changed({name: rest}), secrets=secrets)
    return draft


def begun(owner: Identity, name: str = "") -> Draft:
    """Return the draft with which a template begins; that of the first template for an unknown name."""
    template = named(name or FIRST) or named(FIRST)
    if template is None:  # no templates are installed
        return Draft(owner, Template(name="", title="", about="", text=""), text="")
    return _with_values(owner, template, template.defaults)


def renewed(owner: Identity, text: str) -> Draft | None:
    """Return the compose template of a text as it is today, with the values of that text; None if it has none."""
    if (origin := origin_of(owner.did, text)) is None or (template := named(origin.template)) is None:
        return None
    values = {name: origin.values.get(name, default) for name, default in template.defaults.items()}
    line = SLEEP_LINE.search(text)
    draft = _with_values(owner, template, values)
    return replace(draft, sleep_after=line[1] if line else "", typed=frozenset(origin.values))


def in_fields(owner: Identity, text: str, first: str = "") -> Draft | None:
    """Return the fields that yield this text; None if no template has such. The template `first` is preferred."""
    if (line := SLEEP_LINE.search(text)) and (rest := in_fields(owner, SLEEP_LINE.sub("", text), first)):
        return replace(rest, sleep_after=line[1])
    if draft := renewed(owner, text):
        return draft if not draft.fault and draft.source().splitlines() == text.splitlines() else None
    for template in sorted(offered().values(), key=lambda one: one.name != first):
        if not template.head and (values := read(template, text)) is not None:
            return _with_values(owner, template, values)
    return None


def posted(owner: Identity, data: QueryDict) -> Draft:
    """Return the draft in a request of the page. Raise Refusal if its fields belong to a template that is gone."""
    name, text = data.get("template", ""), None if data.get("mode") == FORM else data.get("source", "")
    template, machine, sleep_after = named(name), data.get("on", ""), data.get(SLEEP_AFTER, "").strip()
    if template is None:
        if text is None:
            raise Refusal("not_found", f"the site no longer has the template {name[:60]!r}", status=404)
        return replace(begun(owner), text=text, machine=machine, sleep_after=sleep_after)
    if text is None and data.get("commit", template.commit) != template.commit:
        raise Refusal(
            "conflict", f"the template {template.name} has just changed", status=409, hint="choose it again"
        )
    values = {key: data.get(PREFIX + key, "") for key in (*template.defaults, FOLDER)}
    size = rules.find_size(template, data.get("size", ""))
    if size:
        values |= rules.amounts_in(template, size)
    secrets = tuple(dict.fromkeys(data.getlist("secret")))
    return Draft(
        owner, template, values, size.key if size else rules.CUSTOM, secrets, text, machine, sleep_after
    )
