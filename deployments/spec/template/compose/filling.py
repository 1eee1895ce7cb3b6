"""Writes the ensemble of a compose template."""

from __future__ import annotations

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
from deployments.access.open.rules import LABEL_MAX, Claim, WebPort, claims_written
from deployments.rules.confinement import allowances_missing
from deployments.spec.ensemble import names
from deployments.spec.ensemble.document import ensemble_document
from deployments.spec.ensemble.problems import Problem
from deployments.spec.ensemble.secrets import names_in
from deployments.spec.ensemble.text.placeholders import SECRET, held
from deployments.spec.template.compose import form
from deployments.spec.template.compose.dialect import TemplateDialect
from deployments.spec.template.compose.head import printable
from deployments.spec.template.compose.survey import HTTP_PORT, MAGIC, Survey, survey_of, unusable
from deployments.spec.template.rules import Kind, Template, written_value, wrong_value
from deployments.spec.translate import translate
from deployments.spec.translate.allowed import allowance_of
from deployments.spec.translate.project import name as project_name
from deployments.spec.translate.project.interpolation import Unclear, interpolate, uses_in
from deployments.storage.secret.rules.generated import PREFIX, is_generated, signer_of

# Returns the web addresses for the ports of the deployment with this name.
Addresses = Callable[[str, Iterable[WebPort]], Mapping[WebPort, Claim]]
# An underline would let two deployments share a volume: `a` with `b_c`, and `a_b` with `c`.
_NAME: Final = re.compile(rf"[a-z0-9](?:[a-z0-9-]{{0,{LABEL_MAX - 2}}}[a-z0-9])?")
_URL: Final = re.compile(r"https?://[A-Za-z0-9.-]+(?::[0-9]{1,5})?/?")


@dataclass(frozen=True, slots=True)
class Filled:
    """An ensemble, the allowances that it needs, its web addresses, and what differs from the compose file."""

    text: str
    allowances: tuple[str, ...] = ()
    urls: tuple[str, ...] = ()
    differences: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class Verdict:
    """The allowances that a template needs, or why it cannot work here."""

    allowances: tuple[str, ...] = ()
    obstacle: str = ""


@lru_cache(maxsize=16)
def verdict_of(template: Template) -> Verdict:
    """Return what a trial with the defaults shows."""
    if template.head is None:
        return Verdict()
    values = {field.name: field.default or ("1" if field.required else "") for field in template.fields}
    claim = Claim("trial", "https://trial.invalid")
    try:
        return Verdict(filled(template, values, lambda _, ports: dict.fromkeys(ports, claim)).allowances)
    except Refusal as refusal:
        return Verdict(obstacle=refusal.detail)


def filled(
    template: Template, given: Mapping[str, str], addresses: Addresses, numbers: Numbers = NUMBERS
) -> Filled:
    """Return the ensemble for these values. Raise Refusal: `invalid_value` with the field, or `template_unusable`."""
    survey, foreign = survey_of(template.text), bool(template.catalogue)
    values = _checked(template, survey, given)
    claims = addresses(values[form.NAME], survey.web_ports)
    urls = {port: values[form.address_field(port)].rstrip("/") or claim.url for port, claim in claims.items()}
    secrets = _secrets(template, survey, values)
    variables = {variable: held(f"${{secret:{name}}}") for variable, name in secrets.items()}
    variables[project_name.VARIABLE] = values[form.NAME]
    for variable, address in survey.addresses.items():
        url = urls[address.port]
        variables[variable] = (urlsplit(url).hostname or "" if address.host_only else url) + address.path
    _add_settings(variables, survey, values, coolify=template.coolify)
    dialect = TemplateDialect(
        survey=survey,
        variables=variables,
        metadata=claims_written(claims),
        foreign=foreign,
        peer=values[form.NODE],
        opens_ports=values.get(form.PORTS) == form.OPEN,
    )
    done = translate(
        template.text,
        environ=variables,
        files=dialect.files.get,
        contents=lambda name: None,
        numbers=numbers,
        dialect=dialect,
    )
    if done.text is None or done.ensemble is None:
        raise unusable(done.errors[0])
    granted = {*secrets.values(), *(name for value in values.values() for name in SECRET.findall(value))}
    if foreign and (reached := sorted(names_in(done.ensemble) - granted)):
        raise unusable(
            Problem("", 0, 0, f"it names the secret {reached[0]}, and a catalogue gets none of yours")
        )
    differences = [f"{note.path}: {note.message}" for note in done.not_carried if not allowance_of(note)]
    differences += (
        f"the template names no port of {name}: {HTTP_PORT} is assumed" for name in survey.portless
    )
    if re.search(r"https://\$\{?SERVICE_FQDN", template.text) and any(
        url.startswith("http:") for url in urls.values()
    ):
        differences.insert(0, "it calls itself with https://, and its address here begins with http://")
    return Filled(
        done.text,
        tuple(map(printable, allowances_missing(ensemble_document(done.ensemble), ()))),
        tuple(urls.values()),
        tuple(map(printable, differences)),
    )


def _checked(template: Template, survey: Survey, given: Mapping[str, str]) -> dict[str, str]:
    values = {field.name: given.get(field.name, "").strip() for field in template.fields}
    of_addresses = set(map(form.address_field, survey.web_ports))
    for field in template.fields:
        if not written_value(field, value := values[field.name]):
            continue
        if field.name == form.NAME and not _NAME.fullmatch(value):
            raise wrong_value(field, value, f"up to {LABEL_MAX} small letters, digits and inner hyphens")
        if field.name in of_addresses and not _URL.fullmatch(value):
            raise wrong_value(field, value, "an address without a path, such as https://app.example.org")
        if field.kind is Kind.GENERATED and not names.SECRET.fullmatch(value):
            # It may be the password itself, so the refusal does not repeat it.
            raise wrong_value(field, "***", "the name of a secret, or nothing")
    return values


def _secrets(template: Template, survey: Survey, values: Mapping[str, str]) -> dict[str, str]:
    """Return the secret for each generated variable. No other template and no other deployment gets its name."""
    digest = hashlib.sha256(f"{template.name} {values[form.NAME]}".encode()).hexdigest()
    scope = f"{PREFIX}{values[form.NAME][:20]}.{digest[:16]}."
    secrets = {
        variable: values[variable] or scope + variable.removeprefix(MAGIC) for variable in survey.generated
    }
    for variable, name in secrets.items():
        signer = MAGIC + signer_of(name).removeprefix(scope) if is_generated(name) else ""
        if values.get(signer):
            said = f"{variable}: the site cannot sign it with your own {signer}"
            raise Refusal(
                "invalid_value", said, hint="name a secret for both, or for neither", field=variable
            )
    return secrets


def _add_settings(
    variables: dict[str, str], survey: Survey, values: Mapping[str, str], *, coolify: bool
) -> None:
    """Add the value of each setting. An empty field means the default, which may name other variables."""
    defaults = {}
    for name, setting in survey.settings.items():
        if value := values[form.field_name(name)]:
            variables[name] = held(value)
        elif default := form.default_of(setting, coolify=coolify):
            defaults[name] = default
        elif not setting.only_passed:
            variables[name] = ""
    needs = {
        name: sorted({use.name for use in uses_in(default)} - {name}) for name, default in defaults.items()
    }
    try:
        order = list(TopologicalSorter(needs).static_order())
    except CycleError:
        order = list(defaults)
    for name in filter(defaults.__contains__, order):
        try:
            variables[name] = interpolate(defaults[name], variables, set())
        except Unclear as fault:
            raise unusable(Problem("", 0, 0, f"the default of {name}: {fault}")) from None
