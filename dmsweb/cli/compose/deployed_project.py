"""Reads what `compose up` and `compose run` need of the deployment that the project has already."""

from collections.abc import Container, Iterable
from dataclasses import replace

import click

from capabilities.rules.product import DMS
from dmsweb.cli.common.impact import confirm
from dmsweb.cli.common.session import Session
from dmsweb.cli.deployments.project import find_own_deployment, load_project_outline, resolve_deployment_name
from dmsweb.cli.deployments.project_options import PROJECT, get_project_options
from dmsweb.client.instances import UNENDED, fetch_instances, format_full_name
from dmsweb.client.session import suppress_missing_or_forbidden
lazy from deployments.compose.naming import derive_allocation_name


class DeployedProject:
    """The project's deployment as it is before the verb; it has no allocations if there is none."""

    def __init__(self, session: Session) -> None:
        self._session, self._project = session, get_project_options()
        self._outline = load_project_outline(session, self._project)
        name = resolve_deployment_name(session, "")
        self._document = find_own_deployment(session, name)
        self._specs = list(self._document["ensemble"]["V1"]["allocations"].items()) if self._document else []
        self._prefix = self._project.name.rpartition("/")[2].lower()

    @property
    def source(self) -> str:
        """The text of its wanted version."""
        if not self._document:
            return ""
        filters = {"deployment": self._document["id"], "number": self._document["version"]}
        key = self._session.get("/versions/", **filters)["items"][0]["id"]
        return str(self._session.get(f"/versions/{key}/")["source"])

    @property
    def other_profile_services(self) -> set[str]:
        """Its services that no chosen profile has."""
        return set(self._map_other_profile_services())

    def preserve_services_and_volumes(self, services: Iterable[str] = ()) -> None:
        """Have the files read so that deployed services of other profiles stay, and volumes keep their data.

        The `services` services count whatever their profiles are.
        """
        mounted = (volume.get("src", "") for _, spec in self._specs for volume in spec.get("volume", ()))
        prefix = "" if self._filter_file_named_volumes(mounted) else self._prefix
        staying = (*self._map_other_profile_services().values(), *services)
        click.get_current_context().meta[PROJECT] = replace(self._project, prefix=prefix, staying=staying)

    def warn_about_legacy_volumes(self, *, yes: bool) -> None:
        """Warn before a project with -p begins on new volumes, while those exist that release 0.3 gave it."""
        names: list[str] = []
        with suppress_missing_or_forbidden():
            if self._prefix and not self._document:
                names = [volume["Name"] for volume in self._session.call("/dms/node/volume/list")["Volumes"]]
        former = self._filter_file_named_volumes(names)
        if not former or any(name.startswith(f"{self._prefix}_") for name in set(names).difference(former)):
            return
        renamed = self._prefix + former[0].removeprefix(self._outline.name)
        self._session.output.log(
            f"{self._project.name} begins with empty volumes. "
            f"Before release 0.4, -p did not name them, and it used {', '.join(former)}. "
            f"To go on with that data, first copy each: {DMS} volumes copy {former[0]} --as {renamed}"
        )
        if not yes:
            confirm(self._session, "Begin with empty volumes?", code="former_volumes")

    def fetch_ended_instances(self, services: Container[str]) -> dict[str, tuple[int, int]]:
        """Return the version and the attempt of each instance of these services that has ended."""
        rows = fetch_instances(self._session, self._document["id"]) if self._document else []
        return {
            format_full_name(row): (row["version"], row["attempt"])
            for row in rows
            if row["status"] not in UNENDED and (row.get("copy_of") or row["name"]) in services
        }

    def _map_other_profile_services(self) -> dict[str, str]:
        """Return the deployed services that no chosen profile has, by their names in the ensemble."""
        deployed = {spec.get("copy_of") or name for name, spec in self._specs}
        services = {derive_allocation_name(service): service for service in self._outline.unchosen}
        return {name: services[name] for name in sorted(deployed & services.keys())}

    def _filter_file_named_volumes(self, volumes: Iterable[str]) -> list[str]:
        """Return the volumes that are called after the name in the project's files, and not after that of -p."""
        prefixes = sorted({self._prefix, self._outline.name}, key=len, reverse=True)

        def find_prefix(volume: str) -> str | None:
            return next((prefix for prefix in prefixes if volume.startswith(f"{prefix}_")), None)

        return sorted({name for name in volumes if find_prefix(name) == self._outline.name != self._prefix})
