"""Reads what templates say beyond compose, and refuses what a catalogue may not say.

The dialect is Coolify's. A mount with `content` is a file with mode 0755, in which no variable is substituted. A
service without `restart` gets `unless-stopped`, or `on-failure` with `exclude_from_hc`. `SERVICE_URL_ID` without a port
takes the one from the `port` comment, then from `expose`, then from the health check, and otherwise 80.
"""

import re
from collections import abc
from dataclasses import dataclass, field, replace
from typing import Final

from capabilities.rules.variables import parse_variables
from deployments.app_templates.compose.commands import move_secrets_to_variables
from deployments.app_templates.compose.size import distribute_size
from deployments.app_templates.compose.variables import MAGIC_PREFIX, TemplateVariables, extract_service_nodes
from deployments.compose.naming import derive_allocation_name
from deployments.compose.notes import EXTENSION_KEY, TranslationNotes
from deployments.compose.service import ComposeService
from deployments.ensemble.limits import PROJECT_TEXTS
from deployments.ensemble.problems import SourcePosition
from deployments.ensemble.text.placeholders import SECRET_DELIMITERS
from deployments.ensemble.text.tree import Mapping, Scalar, Sequence, Tree, json_to_tree
from deployments.ensemble.workload.files import FILES
from deployments.ensemble.workload.model import EXPOSE
from deployments.formats.paths import normalize_from_root

_FOLDER_FLAGS: Final = ("is_directory", "isDirectory")
# The service does its work and ends.
_ENDS: Final = "exclude_from_hc"
_IN_SCRIPT: Final = re.compile(r"\$\{?(\w+)")
_ONLY_A_SECRET: Final = re.compile(
    f"{SECRET_DELIMITERS[0]}secret:([^{SECRET_DELIMITERS[1]}]*){SECRET_DELIMITERS[1]}"
)


@dataclass(slots=True, kw_only=True)
class TemplateDialect:
    """The dialect for one translation. `foreign`: the file is from a catalogue. `files` collects its inline files."""

    survey: TemplateVariables
    variables: dict[str, str]
    metadata: dict[str, str]
    foreign: bool
    peer: str
    opens_ports: bool
    size: dict[str, str]
    files: dict[str, str] = field(default_factory=dict)

    def document(self, root: Mapping, notes: TranslationNotes) -> Mapping:
        """Return the document as plain compose."""
        if self.foreign:
            _refuse_owner_resources(root, notes)
        section = root.items["services"]
        assert isinstance(section, Mapping)
        services = {
            name: self._rewrite_service(service, notes)
            for name, service in extract_service_nodes(root).items()
        }
        return replace(
            root, items=root.items | {"services": replace(section, items=section.items | services)}
        )

    def _rewrite_service(self, service: Mapping, notes: TranslationNotes) -> Mapping:
        fields = dict(service.items)
        ends = _is_true(fields.pop(_ENDS, None))
        fields.setdefault("restart", json_to_tree("on-failure" if ends else "unless-stopped", service.mark))
        if isinstance(mounts := fields.get("volumes"), Sequence):
            fields["volumes"] = replace(
                mounts, items=[self._rewrite_mount(mount, notes) for mount in mounts.items]
            )
        return replace(service, items=fields)

    def _rewrite_mount(self, mount: Tree, notes: TranslationNotes) -> Tree:
        if not isinstance(mount, Mapping):
            return mount
        fields = {key: item for key, item in mount.items.items() if key not in ("content", *_FOLDER_FLAGS)}
        source = node.text if isinstance(node := fields.get("source"), Scalar) else ""
        if isinstance(content := mount.items.get("content"), Scalar):
            notes.charge_limit(PROJECT_TEXTS, len(content.text.encode()), "", content.mark)
            # The file never lies on the machine, whatever its source says.
            source = "." + normalize_from_root(source.replace("$", ""))
            if self.files.get(source, content.text) != content.text:
                source += f".{content.mark.line}.{content.mark.column}"
            self.files[source] = content.text
            fields |= {"type": json_to_tree("bind", mount.mark), "source": json_to_tree(source, mount.mark)}
        elif source.startswith(".") and any(_is_true(mount.items.get(flag)) for flag in _FOLDER_FLAGS):
            fields["source"] = json_to_tree(f"{source}/", mount.mark)
        return replace(mount, items=fields)

    def adjust(self, service: ComposeService, notes: TranslationNotes) -> None:
        """Give a service that was read its variables, its ports and its machine."""
        self._add_variables(service)
        move_secrets_to_variables(service, notes)
        for file in service.execution.get(FILES, ()):
            if secret := _ONLY_A_SECRET.fullmatch(file.get("content", "")):
                del file["content"]
                file["secret"] = secret[1]
            elif "content" in file:
                file.setdefault("mode", "0755")  # many are scripts
        exposed = {
            port for name, port in self.survey.web_ports if name == derive_allocation_name(service.name)
        }
        if not self.opens_ports:
            exposed |= {port.target for port in service.ports if port.protocol == "tcp"}
            service.ports = []
        if exposed:
            service.execution[EXPOSE] = sorted({*exposed, *service.execution.get(EXPOSE, ())})
        if self.peer:
            service.place = replace(service.place, wishes={**service.place.wishes, "peer": self.peer})

    def resize_services(self, services: abc.Sequence[ComposeService]) -> None:
        """Give each service its share of the chosen size."""
        distribute_size(services, self.size)

    def _add_variables(self, service: ComposeService) -> None:
        """Add the variables that the service's scripts name, and the generated ones that it uses.

        Coolify gives every variable to every service, and scripts rely on that.
        """
        execution = service.execution
        scripts = [*service.texts, *(service.health or {}).get("exec", ())]
        scripts += (file.get("content", "") for file in execution.get(FILES, ()))
        magic = (name for name in self.survey.used[service.name] if name.startswith(MAGIC_PREFIX))
        environment = parse_variables(execution.get("environment", ()))
        for name in (*magic, *_IN_SCRIPT.findall(" ".join(scripts))):
            if self.variables.get(name) and (not environment.get(name) or name in self.survey.addresses):
                environment[name] = self.variables[name]
        if environment:
            execution["environment"] = [f"{name}={value}" for name, value in environment.items()]


def _is_true(node: Tree | None) -> bool:
    return isinstance(node, Scalar) and node.value is True


def _refuse_owner_resources(root: Mapping, notes: TranslationNotes) -> None:
    """Refuse the members that reach the volumes, logins, contracts or machines of whoever deploys the file."""

    def refuse(mark: SourcePosition, what: str) -> None:
        notes.record_error("", mark, f"a template of a catalogue may not have {what}")

    for part in (root, *extract_service_nodes(root).values()):
        for key in sorted(part.items.keys() & {EXTENSION_KEY, "build"}):
            refuse(part.locate_key(key), f"`{key}`")
    volumes = root.items.get("volumes")
    for volume in volumes.items.values() if isinstance(volumes, Mapping) else ():
        if isinstance(volume, Mapping) and volume.items.keys() & {"name", "external"}:
            refuse(volume.mark, "a volume with `name` or `external`, which may be one of yours")
