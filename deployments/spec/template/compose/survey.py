"""Finds the variables of a compose template, and sorts them: generated secrets, web addresses, and settings."""

from __future__ import annotations

import re
from collections.abc import Iterator
from dataclasses import dataclass, field
from functools import lru_cache
from typing import Final

from capabilities.rules.refusal import Refusal
from deployments.access.open.rules import CLAIMS_MAX, WebPort
from deployments.spec.ensemble.limits import TEMPLATE_VARIABLES
from deployments.spec.ensemble.names import VARIABLE
from deployments.spec.ensemble.problems import Problem, Report, TooMuch
from deployments.spec.ensemble.text.load import load_all
from deployments.spec.ensemble.text.tree import Mapping, Scalar, Sequence, Tree
from deployments.spec.template.compose.head import head_of, port_in, printable
from deployments.spec.translate.environment import entries_of
from deployments.spec.translate.naming import allocation_name
from deployments.spec.translate.notes import Notes, Section
from deployments.spec.translate.project import name as project_name
from deployments.spec.translate.project.interpolation import Use, uses_in
from deployments.storage.secret.rules.generated import KIND

MAGIC: Final = "SERVICE_"
UNUSABLE: Final = "template_unusable"
_ADDRESS: Final = re.compile(
    r"SERVICE_(?P<kind>URL|FQDN)_(?P<name>[\w-]+?)(?:_(?P<port>[0-9]{1,5}))?", re.ASCII
)
_CHECKED_PORT: Final = re.compile(r"(?:localhost|127\.0\.0\.1|0\.0\.0\.0)[:/ ]([0-9]{1,5})")
HTTP_PORT: Final = 80


@dataclass(frozen=True, slots=True)
class Address:
    """The meaning of a variable for a web address. `host_only`: its value has no scheme. `assumed`: its port is."""

    port: WebPort
    path: str
    host_only: bool
    assumed: bool


@dataclass(slots=True)
class Setting:
    """A variable that people may set. `default` is as written, and may name others; `message` follows a `:?`.

    `only_passed`: the file has it only as a key without a value, so a container does not get it while it is empty.
    """

    default: str = ""
    required: bool = False
    message: str = ""
    only_passed: bool = False


@dataclass(slots=True)
class Survey:
    """The variables of a file by their names. `used` has those that each service names."""

    generated: list[str] = field(default_factory=list)
    addresses: dict[str, Address] = field(default_factory=dict)
    settings: dict[str, Setting] = field(default_factory=dict)
    used: dict[str, dict[str, None]] = field(default_factory=dict)
    has_ports: bool = False

    @property
    def web_ports(self) -> list[WebPort]:
        """The ports that get a web address, in the order of the file."""
        return list(dict.fromkeys(address.port for address in self.addresses.values()))

    @property
    def portless(self) -> list[str]:
        """The services with an address of which the file gives no hint to the port."""
        return sorted({address.port.service for address in self.addresses.values() if address.assumed})


def unusable(problem: Problem) -> Refusal:
    """Return the refusal of a template that cannot work here."""
    where = f"line {problem.line}: " if problem.line else ""
    return Refusal(UNUSABLE, printable(where + problem.message), status=422, hint=printable(problem.hint))


def services_in(root: Tree) -> dict[str, Mapping]:
    """Return the services of a document."""
    section = root.items.get("services") if isinstance(root, Mapping) else None
    named = section.items if isinstance(section, Mapping) else {}
    return {name: service for name, service in named.items() if isinstance(service, Mapping)}


@lru_cache(maxsize=16)
def survey_of(text: str) -> Survey:
    """Return the variables of a compose file. Raise Refusal if it cannot be a template."""
    report = Report()
    roots = load_all(text, report)
    if report.errors:
        raise unusable(report.errors[0])
    if len(roots) != 1 or not (services := services_in(roots[0])):
        raise unusable(Problem("", 1, 1, "a template is one YAML document with `services`"))
    try:
        return _survey(roots[0], services, head_of(text).port)
    except TooMuch as fault:
        raise unusable(fault.problem) from None


def _survey(root: Tree, services: dict[str, Mapping], main_port: int) -> Survey:
    notes, survey = Notes(), Survey(has_ports=any("ports" in service.items for service in services.values()))
    environments = {
        name: {key: value for key, value, _, _ in entries_of(Section(notes, "", service))}
        for name, service in services.items()
    }
    uses: list[Use] = []
    for name, service in services.items():
        own = [Use(key) for key, value in environments[name].items() if value is None or _is_magic(key)]
        own += _uses(service)
        survey.used[name] = dict.fromkeys(use.name for use in own)
        uses += own
    assert isinstance(root, Mapping)
    uses += (use for key in ("configs", "volumes", "networks") for use in _uses(root.items.get(key)))
    uses += (Use(text) for text in _secret_sources(root))
    names = dict.fromkeys(use.name for use in uses)
    notes.count(TEMPLATE_VARIABLES, len(names) + len(services), "", root.mark)
    survey.generated = [name for name in names if _is_generated(name)]
    survey.addresses = _addresses(services, environments, survey.used, main_port)
    if len(survey.web_ports) > CLAIMS_MAX:
        raise unusable(Problem("", 0, 0, f"it has more than {CLAIMS_MAX} web addresses"))
    for use in uses:
        if _is_magic(use.name) or use.name == project_name.VARIABLE or not VARIABLE.fullmatch(use.name):
            continue
        # The first default counts in the whole file: an application and its database agree only so.
        setting = survey.settings.setdefault(use.name, Setting())
        if use.operator.endswith("-"):
            setting.default = setting.default or use.argument
        elif use.operator == ":?":
            setting.required, setting.message = True, setting.message or use.argument
    in_texts = {use.name for use in _uses(root)}
    for name, setting in survey.settings.items():
        setting.only_passed = name not in in_texts
        # A health check may say `$DB_USER` where it means the container's variable.
        values = (value for environment in environments.values() if (value := environment.get(name)))
        own_values = (value for value in values if name not in {use.name for use in uses_in(value)})
        setting.default = setting.default or next(own_values, "")
    return survey


def _secret_sources(root: Mapping) -> Iterator[str]:
    """Yield the variables that are the content of a secret or a config."""
    for section in (root.items.get("secrets"), root.items.get("configs")):
        for entry in section.items.values() if isinstance(section, Mapping) else ():
            yield from _texts(entry.items.get("environment") if isinstance(entry, Mapping) else None)


def _is_generated(name: str) -> bool:
    return name.startswith(MAGIC) and KIND.fullmatch(name.removeprefix(MAGIC)) is not None


def _is_magic(name: str) -> bool:
    return _is_generated(name) or _ADDRESS.fullmatch(name) is not None


def _texts(node: Tree | None) -> Iterator[str]:
    """Yield the texts in which variables count. In the inline file of a mount they do not."""
    if isinstance(node, Scalar):
        yield node.text
    elif isinstance(node, Sequence):
        for item in node.items:
            yield from _texts(item)
    elif node is not None:
        for key, item in node.items.items():
            if key != "content" or "target" not in node.items:
                yield from _texts(item)


def _uses(node: Tree | None) -> Iterator[Use]:
    return (use for text in _texts(node) for use in uses_in(text))


def _addresses(
    services: dict[str, Mapping],
    environments: dict[str, dict[str, str | None]],
    used: dict[str, dict[str, None]],
    main_port: int,
) -> dict[str, Address]:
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
            name, path = _plain(variables[variable]["name"]), (value or "").rstrip("/")
            if paths.setdefault(name, path) != path:
                said = f"{variable} leads to several services by its path, and a web address here leads to one port"
                raise unusable(Problem("", services[service].mark.line, 1, said))
            owners.setdefault(name, service)
            if variables[variable]["port"]:
                owners.setdefault(variable, service)
    by_name = {_plain(service): service for service in services}

    def owner_of(variable: str) -> str:
        name = _plain(variables[variable]["name"])
        users = (service for service, names in used.items() if variable in names)
        return owners.get(variable) or owners.setdefault(name, by_name.get(name) or next(users))

    written = [
        (owner_of(variable), _plain(parts["name"]), port)
        for variable, parts in variables.items()
        if (port := port_in(parts["port"] or ""))
    ]
    if any(port == main_port for _, _, port in written):
        main_port = 0
    guessed: dict[str, int] = {}
    addresses = {}
    for variable, parts in variables.items():
        service, name = owner_of(variable), _plain(parts["name"])
        siblings = [(other != name, port) for owner, other, port in written if owner == service]
        port = port_in(parts["port"] or "") or min(siblings, key=lambda pair: pair[0], default=(False, 0))[1]
        if not port and service not in guessed:
            guessed[service], main_port = main_port or _likely_port(services[service]), 0
        place = WebPort(allocation_name(service), port or guessed[service] or HTTP_PORT)
        addresses[variable] = Address(
            place, paths.get(name, ""), parts["kind"] == "FQDN", not (port or guessed[service])
        )
    return addresses


def _plain(name: str) -> str:
    return re.sub("[^a-z0-9]", "", name.lower())


def _likely_port(service: Mapping) -> int:
    checked = (
        port for text in _texts(service.items.get("healthcheck")) for port in _CHECKED_PORT.findall(text)
    )
    return next(filter(None, map(port_in, (*_texts(service.items.get("expose")), *checked))), 0)
