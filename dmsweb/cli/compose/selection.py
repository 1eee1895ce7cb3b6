"""Reads the project for `compose up`: the services that it names, their numbers of copies, and the text for that."""

from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Self

from capabilities.rules.refusal import Refusal
from deployments.compose.naming import derive_allocation_name
from deployments.ensemble.model import CONTINUE, STOP_FIRST
from deployments.ensemble.parse import parse_ensemble
from deployments.ensemble.problems import suggest_close_match
from deployments.ensemble.text.editing import (
    KeyPath,
    parse_literal_yaml,
    set_yaml_values,
    unwrap_ensemble_data,
)
from deployments.ensemble.text.partial_update import include_dependencies, merge_selected_services
from dmsweb.cli.common.session import Session
from dmsweb.cli.compose.deployed_project import DeployedProject
from dmsweb.cli.deployments.project_options import get_project_options
from dmsweb.cli.deployments.source import SourceOptions, load_ensemble_text
from dmsweb.client.uploads.uploads import Uploads


@dataclass(frozen=True, slots=True)
class ServiceSelection:
    """The text of the next version, whose files are uploaded, and the services that shall run."""

    text: str
    warnings: Sequence[Mapping[str, object]]
    services: set[str]

    @classmethod
    def from_project(
        cls,
        session: Session,
        deployed: DeployedProject,
        requested: Sequence[str],
        replicas: Mapping[str, int],
        *,
        no_deps: bool,
        include: Sequence[str],
    ) -> Self:
        """Translate the project. With `requested` services, the others stay as they are deployed."""
        project, uploads = get_project_options(), Uploads(site=session, include=include)
        source = SourceOptions(project.files, project.profiles, project.env_files)
        text, warnings = load_ensemble_text(session, source, uploads, strict=False)
        ensemble = parse_ensemble(text).require_ensemble()
        full_selection = cls(text, warnings, {spec.service for spec in ensemble.allocations.values()})
        counts = {
            full_selection.resolve_service_names([name]).pop(): count for name, count in replicas.items()
        }
        text = set_yaml_values(
            text, {("allocations", name, "replicas"): count for name, count in counts.items()}
        )
        services = full_selection.services - deployed.other_profile_services
        if requested:
            services = (
                full_selection.resolve_service_names(requested)
                if no_deps
                else include_dependencies(ensemble, full_selection.resolve_service_names(requested))
            )
            text = merge_selected_services(text, deployed.source, services)
        uploads.upload(session)
        return replace(full_selection, text=text, services=services)

    def allow_exits(self, services: Collection[str]) -> str:
        """Return the text in which the exit of these services is a result, and does not roll the update back."""
        if not services:
            return self.text
        root, ensemble = unwrap_ensemble_data(parse_literal_yaml(self.text))
        policies: dict[KeyPath, object] = {}
        for name, allocation in ensemble["allocations"].items():
            if name in services:
                # An instance that exits never replaces one that still runs, so that has to stop first.
                policy = {"order": STOP_FIRST, "failure_action": CONTINUE}
                policies[*root, "allocations", name, "update"] = (allocation.get("update") or {}) | policy
        return set_yaml_values(self.text, policies)

    def resolve_service_names(self, services: Iterable[str]) -> set[str]:
        """Return the names that services of the compose file have in the ensemble. Raise Refusal for another."""
        names = set(map(derive_allocation_name, services))
        for name in sorted(names - self.services):
            raise Refusal(
                "no_such_service",
                f"no such service: {name}",
                status=404,
                hint=suggest_close_match(name, self.services),
            )
        return names
