"""Finds the variables of a compose template, and sorts them: generated secrets, web addresses, and settings."""

import re
from collections.abc import Iterator
from dataclasses import dataclass, field
from functools import lru_cache
from typing import Final

from capabilities.rules.refusal import Refusal
from deployments.addresses.rules import CLAIMS_MAX, WebPort
from deployments.app_templates.compose.header import (
    parse_port_or_zero,
    parse_template_header,
    strip_unprintable,
)
from deployments.app_templates.compose.size import iter_size_fields
from deployments.app_templates.rules import TemplateField
from deployments.compose.environment import read_environment_entries
from deployments.compose.naming import derive_allocation_name
from deployments.compose.notes import ComposeSection, TranslationNotes
from deployments.compose.project import variables as project_name
from deployments.compose.project.interpolation import VariableUse, iter_variable_uses
from deployments.ensemble.limits import TEMPLATE_VARIABLES
from deployments.ensemble.names import VARIABLE
from deployments.ensemble.problems import ParserLimitError, Problem, ProblemReport
from deployments.ensemble.text.loader import load_yaml_documents
from deployments.ensemble.text.tree import Mapping, Scalar, Sequence, Tree
from deployments.secrets.rules.generated import KIND

MAGIC_PREFIX: Final = "SERVICE_"
UNUSABLE: Final = "template_unusable"
_ADDRESS: Final = re.compile(
    r"SERVICE_(?P<kind>URL|FQDN)_(?P<name>[\w-]+?)(?:_(?P<port>[0-9]{1,5}))?", re.ASCII
)
_CHECKED_PORT: Final = re.compile(r"(?:localhost|127\.0\.0\.1|0\.0\.0\.0)[:/ ]([0-9]{1,5})")
HTTP_PORT: Final = 80


@dataclass(frozen=True, slots=True)
class AddressVariable:
    """The meaning of a variable for a web address. `host_only`: its value has no scheme. `assumed`: its port is."""

    port: WebPort
    path: str
    host_only: bool
    assumed: bool


@dataclass(slots=True)
class SettingVariable:
    """A variable that people may set. `default` is as written, and may name others; `message` follows a `:?`.

    `only_passed`: the file has it only as a key without a value, so a container does not get it while it is empty.
    """

    default: str = ""
    required: bool = False
    message: str = ""
    only_passed: bool = False


@dataclass(slots=True)
class TemplateVariables:
    """The variables of a file by their names. `used` has those that each service names."""

    generated: list[str] = field(default_factory=list)
    addresses: dict[str, AddressVariable] = field(default_factory=dict)
    settings: dict[str, SettingVariable] = field(default_factory=dict)
    used: dict[str, dict[str, None]] = field(default_factory=dict)
    has_ports: bool = False
    size_fields: tuple[TemplateField, ...] = ()

    @property
    def web_ports(self) -> list[WebPort]:
        """The ports that get a web address, in the order of the file."""
        return list(dict.fromkeys(address.port for address in self.addresses.values()))

    @property
    def portless(self) -> list[str]:
        """The services with an address of which the file gives no hint to the port."""
        return sorted({address.port.service for address in self.addresses.values() if address.assumed})


def build_unusable_refusal(problem: Problem) -> Refusal:
    """Return the refusal of a template that cannot work here."""
    where = f"line {problem.line}: " if problem.line else ""
    return Refusal(
        UNUSABLE, strip_unprintable(where + problem.message), status=422, hint=strip_unprintable(problem.hint)
    )


def extract_service_nodes(root: Tree) -> dict[str, Mapping]:
    """Return the services of a document."""
    section = root.items.get("services") if isinstance(root, Mapping) else None
    named = section.items if isinstance(section, Mapping) else {}
    return {name: service for name, service in named.items() if isinstance(service, Mapping)}


@lru_cache(maxsize=16)
def scan_template_variables(text: str) -> TemplateVariables:
    """Return the variables of a compose file. Raise Refusal if it cannot be a template."""
    report = ProblemReport()
    roots = load_yaml_documents(text, report)
    if report.errors:
        raise build_unusable_refusal(report.errors[0])
    if len(roots) != 1 or not (services := extract_service_nodes(roots[0])):
        raise build_unusable_refusal(Problem("", 1, 1, "a template is one YAML document with `services`"))
    try:
        return _scan_variables(roots[0], services, parse_template_header(text).port)
    except ParserLimitError as error:
        raise build_unusable_refusal(error.problem) from None


def _scan_variables(root: Tree, services: dict[str, Mapping], main_port: int) -> TemplateVariables:
    notes, survey = (
        TranslationNotes(),
        TemplateVariables(has_ports=any("ports" in service.items for service in services.values())),
    )
    environments = {
        name: {
            key: value for key, value, _, _ in read_environment_entries(ComposeSection(notes, "", service))
        }
        for name, service in services.items()
    }
    uses: list[VariableUse] = []
    for name, service in services.items():
        own = [
            VariableUse(key) for key, value in environments[name].items() if value is None or _is_magic(key)
        ]
        own += _iter_variable_uses(service)
        survey.used[name] = dict.fromkeys(use.name for use in own)
        uses += own
    assert isinstance(root, Mapping)
    uses += (
        use for key in ("configs", "volumes", "networks") for use in _iter_variable_uses(root.items.get(key))
    )
    uses += (VariableUse(text) for text in _iter_secret_sources(root))
    names = dict.fromkeys(use.name for use in uses)
    notes.charge_limit(TEMPLATE_VARIABLES, len(names) + len(services), "", root.mark)
    survey.size_fields = tuple(iter_size_fields(services.values()))
    survey.generated = [name for name in names if _is_generated(name)]
    survey.addresses = _resolve_address_variables(services, environments, survey.used, main_port)
    if len(survey.web_ports) > CLAIMS_MAX:
        raise build_unusable_refusal(Problem("", 0, 0, f"it has more than {CLAIMS_MAX} web addresses"))
    for use in uses:
        if _is_magic(use.name) or use.name == project_name.VARIABLE or not VARIABLE.fullmatch(use.name):
            continue
        # The first default counts in the whole file: an application and its database agree only so.
        setting = survey.settings.setdefault(use.name, SettingVariable())
        if use.operator.endswith("-"):
            setting.default = setting.default or use.argument
        elif use.operator == ":?":
            setting.required, setting.message = True, setting.message or use.argument
    in_texts = {use.name for use in _iter_variable_uses(root)}
    for name, setting in survey.settings.items():
        setting.only_passed = name not in in_texts
        # A health check may say `$DB_USER` where it means the container's variable.
        values = (value for environment in environments.values() if (value := environment.get(name)))
        own_values = (
            value for value in values if name not in {use.name for use in iter_variable_uses(value)}
        )
        setting.default = setting.default or next(own_values, "")
    return survey


def _iter_secret_sources(root: Mapping) -> Iterator[str]:
    """Yield the variables that are the content of a secret or a config."""
    for section in (root.items.get("secrets"), root.items.get("configs")):
        for entry in section.items.values() if isinstance(section, Mapping) else ():
            yield from _iter_texts(entry.items.get("environment") if isinstance(entry, Mapping) else None)


def _is_generated(name: str) -> bool:
    return name.startswith(MAGIC_PREFIX) and KIND.fullmatch(name.removeprefix(MAGIC_PREFIX)) is not None


def _is_magic(name: str) -> bool:
    return _is_generated(name) or _ADDRESS.fullmatch(name) is not None


def _iter_texts(node: Tree | None) -> Iterator[str]:
    """Yield the texts in which variables count. In the inline file of a mount they do not."""
    if isinstance(node, Scalar):
        yield node.text
    elif isinstance(node, Sequence):
        for item in node.items:
            yield from _iter_texts(item)
    elif node is not None:
        for key, item in node.items.items():
            if key != "content" or "target" not in node.items:
                yield from _iter_texts(item)


def _iter_variable_uses(node: Tree | None) -> Iterator[VariableUse]:
    return (use for text in _iter_texts(node) for use in iter_variable_uses(text))


def _resolve_address_variables(
    services: dict[str, Mapping],
    environments: dict[str, dict[str, str | None]],
    used: dict[str, dict[str, None]],
    main_port: int,
) -> dict[str, AddressVariable]:
    """Return where each variable for an address leads. A service declares one as a key of its `environment`."""
    variables = {
        name: parts for names in used.values() for name in names if (parts := _ADDRESS.fullmatch(name))
    }
    owners: dict[str, str] = {}
    paths: dict[str, str] = {}
    for service, environment in environments.items():
        for variable, value in environment.items():
            if variable not in variables or (value and not value.startswith("/")):
                continue
            name, path = _normalize_name(variables[variable]["name"]), (value or "").rstrip("/")
            if paths.setdefault(name, path) != path:
                message = f"{variable} leads to several services by its path, and a web address here leads to one port"
                raise build_unusable_refusal(Problem("", services[service].mark.line, 1, message))
            owners.setdefault(name, service)
            if variables[variable]["port"]:
                owners.setdefault(variable, service)
    by_name = {_normalize_name(service): service for service in services}

    def resolve_service(variable: str) -> str:
        name = _normalize_name(variables[variable]["name"])
        users = (service for service, names in used.items() if variable in names)
        return owners.get(variable) or owners.setdefault(name, by_name.get(name) or next(users))

    written = [
        (resolve_service(variable), _normalize_name(parts["name"]), port)
        for variable, parts in variables.items()
        if (port := parse_port_or_zero(parts["port"] or ""))
    ]
    if any(port == main_port for _, _, port in written):
        main_port = 0
    guessed: dict[str, int] = {}
    addresses = {}
    for variable, parts in variables.items():
        service, name = resolve_service(variable), _normalize_name(parts["name"])
        siblings = [(other != name, port) for owner, other, port in written if owner == service]
        port = (
            parse_port_or_zero(parts["port"] or "")
            or min(siblings, key=lambda pair: pair[0], default=(False, 0))[1]
        )
        if not port and service not in guessed:
            guessed[service], main_port = main_port or _guess_port(services[service]), 0
        place = WebPort(derive_allocation_name(service), port or guessed[service] or HTTP_PORT)
        addresses[variable] = AddressVariable(
            place, paths.get(name, ""), parts["kind"] == "FQDN", not (port or guessed[service])
        )
    return addresses


def _normalize_name(name: str) -> str:
    return re.sub("[^a-z0-9]", "", name.lower())


def _guess_port(service: Mapping) -> int:
    checked = (
        port for text in _iter_texts(service.items.get("healthcheck")) for port in _CHECKED_PORT.findall(text)
    )
    return next(
        filter(None, map(parse_port_or_zero, (*_iter_texts(service.items.get("expose")), *checked))), 0
    )
