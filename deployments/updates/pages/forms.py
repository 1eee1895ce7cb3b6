"""The form of the page "Change". Only the fields that somebody has changed are written into the text."""

from collections.abc import Callable, Collection, Mapping
from functools import partial
from typing import Any

from django import forms
from django.http import QueryDict

from deployments.ensemble.parse import parse_ensemble
from deployments.ensemble.text.command import ShellOperatorError, split_plain_command
from deployments.ensemble.text.shorthand import (
    ShorthandError,
    parse_port_shorthand,
    parse_volume_shorthand,
)
from deployments.pages.rules import (
    parse_variable_lines,
    read_service_settings,
    write_service_settings,
)

SERVICES = "service"
_WIDGET_ATTRS = {"class": "form-control", "autocomplete": "off", "spellcheck": "false"}


def _make_text_field(label: str, widget: forms.Widget | None = None) -> forms.CharField:
    return forms.CharField(
        label=label, required=False, show_hidden_initial=True, widget=widget or forms.TextInput(_WIDGET_ATTRS)
    )


def _validate_shorthands(texts: list[str], read: Callable[[str], object]) -> list[str]:
    try:
        return [text for text in texts if text and read(text)]
    except ShorthandError as error:
        raise forms.ValidationError(f"{str(error)[-160:]}.") from None


class ServiceForm(forms.Form):
    """The settings of one service. Each field also sends the value with which it began."""

    image = _make_text_field("Image")
    command = _make_text_field("Command", forms.TextInput({**_WIDGET_ATTRS, "class": "form-control mono"}))
    copies = forms.IntegerField(
        label="Replicas",
        min_value=0,
        required=False,
        show_hidden_initial=True,
        widget=forms.NumberInput(_WIDGET_ATTRS),
    )
    cores = forms.FloatField(
        label="Cores",
        min_value=0.01,
        required=False,
        show_hidden_initial=True,
        widget=forms.NumberInput(_WIDGET_ATTRS),
    )
    ram = _make_text_field("Memory")
    disk = _make_text_field("Disk")
    variables = _make_text_field(
        "Variables", forms.Textarea({**_WIDGET_ATTRS, "class": "form-control mono", "rows": 3, "wrap": "off"})
    )
    ports = _make_text_field("Public ports", forms.TextInput({**_WIDGET_ATTRS, "class": "form-control mono"}))
    volumes = _make_text_field(
        "Volumes", forms.Textarea({**_WIDGET_ATTRS, "class": "form-control mono", "rows": 2, "wrap": "off"})
    )

    def __init__(
        self, service: str, data: QueryDict | None = None, initial: Mapping[str, str] | None = None
    ) -> None:
        super().__init__(data, prefix=f"{SERVICES}.{service}", initial=dict(initial or {}), label_suffix="")
        self.service = service

    def drop_fields(self, names: Collection[str]) -> ServiceForm:
        """Leave out the fields that the service does not have."""
        self.fields = {name: field for name, field in self.fields.items() if name not in names}
        return self

    def clean_command(self) -> list[str]:
        """Return the words of the field."""
        try:
            return split_plain_command(self.cleaned_data["command"])
        except ShellOperatorError as error:
            raise forms.ValidationError(f"{error}: {error.hint}.") from None
        except ValueError as error:
            raise forms.ValidationError(f"The command cannot be read: {str(error).lower()}.") from None

    def clean_variables(self) -> list[str]:
        """Return the entries of the field."""
        try:
            return parse_variable_lines(self.cleaned_data["variables"])
        except ValueError as error:
            raise forms.ValidationError(
                f"{str(error)[:60]!r} is no variable: write NAME=value, one a line."
            ) from None

    def clean_ports(self) -> list[str]:
        """Return the ports of the field."""
        return _validate_shorthands(
            self.cleaned_data["ports"].replace(",", " ").split(), partial(parse_port_shorthand, allocation="")
        )

    def clean_volumes(self) -> list[str]:
        """Return the volumes of the field."""
        return _validate_shorthands(
            [line.strip() for line in self.cleaned_data["volumes"].splitlines()], parse_volume_shorthand
        )

    def clean(self) -> dict[str, Any]:
        """Refuse a field that was emptied, unless its value is a list."""
        for name in self.changed_data:
            if self.cleaned_data.get(name, 0) in (None, ""):
                self.add_error(name, "Give a value.")
        return self.cleaned_data


def build_service_forms(text: str) -> list[ServiceForm]:
    """Return a form for each service of an ensemble."""
    return [
        ServiceForm(settings.service, initial=settings.values).drop_fields(settings.fixed)
        for settings in read_service_settings(text)
    ]


def bind_service_forms(data: QueryDict) -> list[ServiceForm]:
    """Return the forms that a request has."""
    bound_forms = []
    for service in dict.fromkeys(data.getlist(SERVICES)):
        form = ServiceForm(service, data)
        bound_forms.append(
            form.drop_fields([name for name in form.fields if form.add_prefix(name) not in data])
        )
    return bound_forms


def apply_service_forms(text: str, bound_forms: list[ServiceForm]) -> str | None:
    """Return the text with what people have changed in the forms. None if a form says why that is not possible."""
    changed = [form for form in bound_forms if form.has_changed()]
    if not changed:
        return text
    if not all([form.is_valid() for form in changed]):  # noqa: C419 - every form shall show its faults
        return None
    if parse_ensemble(text).ensemble is None:
        changed[0].add_error(
            None, "The text has a problem. Fix that first, and these values are written into it."
        )
        return None
    values = {form.service: {name: form.cleaned_data[name] for name in form.changed_data} for form in changed}
    try:
        return write_service_settings(text, values)
    except KeyError as error:
        form = next((candidate for candidate in changed if candidate.service == error.args[0]), changed[0])
        form.add_error(None, f"The text no longer has {form.service}. Take back the change here or there.")
        return None
