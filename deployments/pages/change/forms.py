"""The form of the page "Change". Only the fields that somebody has changed are written into the text."""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping
from functools import partial
from typing import Any

from django import forms
from django.http import QueryDict

from deployments.pages.rules.settings import entries_of, settings_in, with_settings
from deployments.spec.ensemble.limits import shell_words
from deployments.spec.ensemble.parse import parse
from deployments.spec.ensemble.text.shorthand import Unclear, port_of, volume_of

SERVICES = "service"
_LOOK = {"class": "form-control", "autocomplete": "off", "spellcheck": "false"}


def _text(label: str, widget: forms.Widget | None = None) -> forms.CharField:
    return forms.CharField(
        label=label, required=False, show_hidden_initial=True, widget=widget or forms.TextInput(_LOOK)
    )


def _checked(texts: list[str], read: Callable[[str], object]) -> list[str]:
    try:
        return [text for text in texts if text and read(text)]
    except Unclear as fault:
        raise forms.ValidationError(f"{str(fault)[-160:]}.") from None


class ServiceForm(forms.Form):
    """The settings of one service. Each field also sends the value with which it began."""

    image = _text("Image")
    command = _text("Command", forms.TextInput({**_LOOK, "class": "form-control mono"}))
    copies = forms.IntegerField(
        label="Copies", min_value=0, required=False, show_hidden_initial=True, widget=forms.NumberInput(_LOOK)
    )
    cores = forms.FloatField(
        label="Cores",
        min_value=0.01,
        required=False,
        show_hidden_initial=True,
        widget=forms.NumberInput(_LOOK),
    )
    ram = _text("Memory")
    disk = _text("Disk")
    variables = _text(
        "Variables", forms.Textarea({**_LOOK, "class": "form-control mono", "rows": 3, "wrap": "off"})
    )
    ports = _text("Public ports", forms.TextInput({**_LOOK, "class": "form-control mono"}))
    volumes = _text(
        "Volumes", forms.Textarea({**_LOOK, "class": "form-control mono", "rows": 2, "wrap": "off"})
    )

    def __init__(
        self, service: str, data: QueryDict | None = None, initial: Mapping[str, str] | None = None
    ) -> None:
        super().__init__(data, prefix=f"{SERVICES}.{service}", initial=dict(initial or {}), label_suffix="")
        self.service = service

    def without(self, names: Collection[str]) -> ServiceForm:
        """Leave out the fields that the service does not have."""
        self.fields = {name: field for name, field in self.fields.items() if name not in names}
        return self

    def clean_command(self) -> list[str]:
        """Return the words of the field."""
        try:
            return shell_words(self.cleaned_data["command"])
        except ValueError as fault:
            raise forms.ValidationError(f"The command cannot be read: {str(fault).lower()}.") from None

    def clean_variables(self) -> list[str]:
        """Return the entries of the field."""
        try:
            return entries_of(self.cleaned_data["variables"])
        except ValueError as fault:
            raise forms.ValidationError(
                f"{str(fault)[:60]!r} is no variable: write NAME=value, one a line."
            ) from None

    def clean_ports(self) -> list[str]:
        """Return the ports of the field."""
        return _checked(self.cleaned_data["ports"].replace(",", " ").split(), partial(port_of, allocation=""))

    def clean_volumes(self) -> list[str]:
        """Return the volumes of the field."""
        return _checked([line.strip() for line in self.cleaned_data["volumes"].splitlines()], volume_of)

    def clean(self) -> dict[str, Any]:
        """Refuse a field that was emptied, unless its value is a list."""
        for name in self.changed_data:
            if self.cleaned_data.get(name, 0) in (None, ""):
                self.add_error(name, "Give a value.")
        return self.cleaned_data


def forms_for(text: str) -> list[ServiceForm]:
    """Return a form for each service of an ensemble."""
    return [ServiceForm(one.service, initial=one.values).without(one.fixed) for one in settings_in(text)]


def forms_sent(data: QueryDict) -> list[ServiceForm]:
    """Return the forms that a request has."""
    found = []
    for service in dict.fromkeys(data.getlist(SERVICES)):
        form = ServiceForm(service, data)
        found.append(form.without([name for name in form.fields if form.add_prefix(name) not in data]))
    return found


def written_into(text: str, sent: list[ServiceForm]) -> str | None:
    """Return the text with what people have changed in the forms. None if a form says why that is not possible."""
    changed = [form for form in sent if form.has_changed()]
    if not changed:
        return text
    if not all([form.is_valid() for form in changed]):  # noqa: C419 - every form shall show its faults
        return None
    if parse(text).ensemble is None:
        changed[0].add_error(
            None, "The text has a problem. Mend that first, and these values are written into it."
        )
        return None
    values = {form.service: {name: form.cleaned_data[name] for name in form.changed_data} for form in changed}
    try:
        return with_settings(text, values)
    except KeyError as fault:
        form = next((one for one in changed if one.service == fault.args[0]), changed[0])
        form.add_error(None, f"The text no longer has {form.service}. Take back the change here or there.")
        return None
