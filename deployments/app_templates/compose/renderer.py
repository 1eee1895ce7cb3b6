"""Writes the ensemble of a compose template."""

import hashlib
import re
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass
from functools import lru_cache
from graphlib import CycleError, TopologicalSorter
from typing import Final
from urllib.parse import urlsplit

from capabilities.config.numbers import NUMBERS, Numbers
from capabilities.rules.refusal import Refusal
from deployments.addresses.rules import LABEL_MAX, AddressClaim, WebPort, format_address_claims
from deployments.app_templates.compose import form
from deployments.app_templates.compose.dialect import TemplateDialect
from deployments.app_templates.compose.header import strip_unprintable
from deployments.app_templates.compose.variables import (
    HTTP_PORT,
    MAGIC_PREFIX,
    TemplateVariables,
    build_unusable_refusal,
    scan_template_variables,
)
from deployments.app_templates.rules import Kind, Template, build_value_refusal, render_field_value
from deployments.compose.project import variables as project_name
from deployments.compose.project.interpolation import (
    InterpolationError,
    interpolate,
    iter_variable_uses,
)
from deployments.compose.translation import translate_compose
from deployments.ensemble import names
from deployments.ensemble.document import serialize_ensemble
from deployments.ensemble.problems import Problem
from deployments.ensemble.secrets import list_ensemble_secrets
from deployments.ensemble.text.placeholders import SECRET, protect_secret_references
from deployments.rules.confinement import list_missing_allowances
from deployments.secrets.rules.generated import PREFIX, find_signing_secret_name, is_generated_secret

# Returns the web addresses for the ports of the deployment with this name.
AddressAllocator = Callable[[str, Iterable[WebPort]], Mapping[WebPort, AddressClaim]]
# An underline would let two deployments share a volume: `a` with `b_c`, and `a_b` with `c`.
_NAME: Final = re.compile(rf"[a-z0-9](?:[a-z0-9-]{{0,{LABEL_MAX - 2}}}[a-z0-9])?")
_URL: Final = re.compile(r"https?://[A-Za-z0-9.-]+(?::[0-9]{1,5})?/?")


@dataclass(frozen=True, slots=True)
class RenderedTemplate:
    """An ensemble, the allowances that it needs, its web addresses, and what differs from the compose file."""

    text: str
    allowances: tuple[str, ...] = ()
    urls: tuple[str, ...] = ()
    differences: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class TemplateAssessment:
    """The allowances that a template needs, or why it cannot work here."""

    allowances: tuple[str, ...] = ()
    obstacle: str = ""


@lru_cache(maxsize=16)
def assess_template(template: Template) -> TemplateAssessment:
    """Return what a trial with the defaults shows."""
    if template.head is None:
        return TemplateAssessment()
    values = {field.name: field.default or ("1" if field.required else "") for field in template.fields}
    claim = AddressClaim("trial", "https://trial.invalid")
    try:
        return TemplateAssessment(
            render_compose_template(template, values, lambda _, ports: dict.fromkeys(ports, claim)).allowances
        )
    except Refusal as refusal:
        return TemplateAssessment(obstacle=refusal.detail)


def render_compose_template(
    template: Template, submitted: Mapping[str, str], addresses: AddressAllocator, numbers: Numbers = NUMBERS
) -> RenderedTemplate:
    """Return the ensemble for these values. Raise Refusal: `invalid_value` with the field, or `template_unusable`."""
    survey, foreign = scan_template_variables(template.text), bool(template.catalogue)
    values = _validate_values(template, survey, submitted)
    claims = addresses(values[form.NAME], survey.web_ports)
    urls = {
        port: values[form.format_address_field_name(port)].rstrip("/") or claim.url
        for port, claim in claims.items()
    }
    secrets = _assign_secret_names(template, survey, values)
    variables = {
        variable: protect_secret_references(f"${{secret:{name}}}") for variable, name in secrets.items()
    }
    variables[project_name.VARIABLE] = values[form.NAME]
    for variable, address in survey.addresses.items():
        url = urls[address.port]
        variables[variable] = (urlsplit(url).hostname or "" if address.host_only else url) + address.path
    _add_settings(variables, survey, values, coolify=template.coolify)
    dialect = TemplateDialect(
        survey=survey,
        variables=variables,
        metadata=format_address_claims(claims),
        foreign=foreign,
        peer=values[form.NODE],
        opens_ports=values.get(form.PORTS) == form.OPEN,
        size={
            field.name: render_field_value(field, values[field.name] or field.default)
            for field in survey.size_fields
        },
    )
    translation = translate_compose(
        template.text,
        environ=variables,
        files=dialect.files.get,
        contents=lambda name: None,
        numbers=numbers,
        dialect=dialect,
    )
    if translation.text is None or translation.ensemble is None:
        raise build_unusable_refusal(translation.errors[0])
    granted = {*secrets.values(), *(name for value in values.values() for name in SECRET.findall(value))}
    if foreign and (reached := sorted(list_ensemble_secrets(translation.ensemble) - granted)):
        raise build_unusable_refusal(
            Problem("", 0, 0, f"it names the secret {reached[0]}, and a catalogue gets none of yours")
        )
    differences = [
        f"{note.path}: {note.message}" for note in translation.not_carried if not note.needed_allowance
    ]
    differences += (
        f"the template names no port of {name}: {HTTP_PORT} is assumed" for name in survey.portless
    )
    if re.search(r"https://\$\{?SERVICE_FQDN", template.text) and any(
        url.startswith("http:") for url in urls.values()
    ):
        differences.insert(0, "it calls itself with https://, and its address here begins with http://")
    return RenderedTemplate(
        translation.text,
        tuple(map(strip_unprintable, list_missing_allowances(serialize_ensemble(translation.ensemble), ()))),
        tuple(urls.values()),
        tuple(map(strip_unprintable, differences)),
    )


def _validate_values(
    template: Template, survey: TemplateVariables, submitted: Mapping[str, str]
) -> dict[str, str]:
    values = {field.name: submitted.get(field.name, "").strip() for field in template.fields}
    of_addresses = set(map(form.format_address_field_name, survey.web_ports))
    for field in template.fields:
        if not render_field_value(field, value := values[field.name]):
            continue
        if field.name == form.NAME and not _NAME.fullmatch(value):
            raise build_value_refusal(
                field, value, f"up to {LABEL_MAX} small letters, digits and inner hyphens"
            )
        if field.name in of_addresses and not _URL.fullmatch(value):
            raise build_value_refusal(
                field, value, "an address without a path, such as https://app.example.org"
            )
        if field.kind is Kind.GENERATED and not names.SECRET.fullmatch(value):
            # It may be the password itself, so the refusal does not repeat it.
            raise build_value_refusal(field, "***", "the name of a secret, or nothing")
    return values


def _assign_secret_names(
    template: Template, survey: TemplateVariables, values: Mapping[str, str]
) -> dict[str, str]:
    """Return the secret for each generated variable. No other template and no other deployment gets its name."""
    digest = hashlib.sha256(f"{template.name} {values[form.NAME]}".encode()).hexdigest()
    scope = f"{PREFIX}{values[form.NAME][:20]}.{digest[:16]}."
    secrets = {
        variable: values[variable] or scope + variable.removeprefix(MAGIC_PREFIX)
        for variable in survey.generated
    }
    for variable, name in secrets.items():
        signer = (
            MAGIC_PREFIX + find_signing_secret_name(name).removeprefix(scope)
            if is_generated_secret(name)
            else ""
        )
        if values.get(signer):
            message = f"{variable}: the site cannot sign it with your own {signer}"
            raise Refusal(
                "invalid_value", message, hint="name a secret for both, or for neither", field=variable
            )
    return secrets


def _add_settings(
    variables: dict[str, str], survey: TemplateVariables, values: Mapping[str, str], *, coolify: bool
) -> None:
    """Add the value of each setting. An empty field means the default, which may name other variables."""
    defaults = {}
    for name, setting in survey.settings.items():
        if value := values[form.format_variable_field_name(name)]:
            variables[name] = protect_secret_references(value)
        elif default := form.get_setting_default(setting, coolify=coolify):
            defaults[name] = default
        elif not setting.only_passed:
            variables[name] = ""
    needs = {
        name: sorted({use.name for use in iter_variable_uses(default)} - {name})
        for name, default in defaults.items()
    }
    try:
        order = list(TopologicalSorter(needs).static_order())
    except CycleError:
        order = list(defaults)
    for name in filter(defaults.__contains__, order):
        try:
            variables[name] = interpolate(defaults[name], variables, set())
        except InterpolationError as error:
            raise build_unusable_refusal(Problem("", 0, 0, f"the default of {name}: {error}")) from None
