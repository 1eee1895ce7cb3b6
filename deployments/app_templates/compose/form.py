"""Makes a template of a compose file: each of its variables becomes a field."""

import re
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import replace
from typing import Final

from capabilities.rules.refusal import Refusal
from deployments.addresses.rules import LABEL_MAX, WebPort
from deployments.app_templates.compose.header import parse_template_header, strip_unprintable
from deployments.app_templates.compose.variables import (
    SettingVariable,
    TemplateVariables,
    scan_template_variables,
)
from deployments.app_templates.rules import MORE, Kind, Template, TemplateField

NAME, NODE, PORTS = "name", "node", "ports"
CLOSED, OPEN = "closed", "open"
_OWN_SECRET: Final = "The site generates it, unless you name a secret of yours."  # noqa: S105


def build_compose_template(
    stem: str, text: str, catalogue: str = "", commit: str = "", *, coolify: bool = False
) -> Template:
    """Return the template of a compose file. One that cannot be read has few fields, and `filled` says why."""
    survey = TemplateVariables()
    with suppress(Refusal):
        survey = scan_template_variables(text)
    fields = tuple(_iter_fields(stem, survey, foreign=bool(catalogue), coolify=coolify))
    return replace(
        build_compose_outline(stem, text, catalogue), fields=fields, commit=commit, coolify=coolify
    )


def build_compose_outline(stem: str, text: str, catalogue: str = "") -> Template:
    """Return the template without its fields. This reads only the first comments, and parses no YAML."""
    head = parse_template_header(text)
    return Template(
        name=f"{catalogue}/{stem}" if catalogue else stem,
        title=head.title or stem[:1].upper() + stem[1:].replace("-", " "),
        about=head.slogan,
        text=text,
        group=head.group,
        head=head,
        catalogue=catalogue,
    )


def format_variable_field_name(variable: str) -> str:
    """Return the name of a variable's field. It is neither another field nor an option of `deploy`."""
    return variable if variable != variable.lower() else f"variable_{variable}"


def format_address_field_name(port: WebPort) -> str:
    """Return the name of the field for the address of a port."""
    return f"address_{port.service.lower().replace('-', '_')}_{port.port}"


def get_setting_default(setting: SettingVariable, *, coolify: bool) -> str:
    """Return the default as it is written. Coolify reads the text after `:?` as one, and compose as a message."""
    return setting.default or (setting.message if coolify else "")


def _iter_fields(
    stem: str, survey: TemplateVariables, *, foreign: bool, coolify: bool
) -> Iterator[TemplateField]:
    yield TemplateField(
        name=NAME,
        label="Name",
        default=re.sub("[^a-z0-9]+", "-", stem.lower())[:LABEL_MAX].strip("-"),
        required=True,
        description="Its volumes, passwords and web addresses belong to this name.",
    )
    yield TemplateField(name=NODE, label="Where", kind=Kind.NODE)
    yield from survey.size_fields
    if survey.has_ports:
        yield TemplateField(
            name=PORTS,
            label="Ports on the machine",
            kind=Kind.SELECT,
            options=(CLOSED, OPEN),
            default=CLOSED if foreign else OPEN,
            required=True,
            description="Whoever reaches the machine can use open ports without a login.",
        )
    for variable in survey.generated:
        yield TemplateField(
            name=variable, label=variable, kind=Kind.GENERATED, description=_OWN_SECRET, category=MORE
        )
    for variable, setting in survey.settings.items():
        default = get_setting_default(setting, coolify=coolify)
        # The value of a field may name a secret. So a default with `$` must never become one.
        is_plain = "$" not in default and default == strip_unprintable(default)
        required = setting.required and not default
        yield TemplateField(
            name=format_variable_field_name(variable),
            label=variable,
            default=default if is_plain else "",
            example="" if is_plain else strip_unprintable(default),
            description="" if coolify else strip_unprintable(setting.message),
            required=required,
            category="" if required else MORE,
        )
    for port in survey.web_ports:
        yield TemplateField(
            name=format_address_field_name(port),
            label=f"Address of {port.service}:{port.port}",
            description="Only if people reach it at another address than the site gives it.",
            category=MORE,
        )
