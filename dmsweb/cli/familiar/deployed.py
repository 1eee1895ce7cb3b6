"""Reads what `compose up` and `compose run` need of the deployment that the project has already."""

from __future__ import annotations

from collections.abc import Container, Iterable
from dataclasses import replace

import click

from capabilities.rules.product import DMS
from dmsweb.cli.common.lacking import unless_lacking
from dmsweb.cli.common.options import confirm
from dmsweb.cli.common.session import Session
from dmsweb.cli.deployment.project import PROJECT, meant, own_deployment, typed_project
from dmsweb.cli.deployment.services import UNENDED, full_name, instances


class Deployed:
    """The project's deployment as it is before the verb; it has no allocations if there is none."""

    def __init__(self, session: Session) -> None:
        self._session, self._project = session, typed_project()
        self._outline, name = self._project.outline(session), meant(session, "")
        self._document = own_deployment(session, name)
        self._specs = list(self._document["ensemble"]["V1"]["allocations"].items()) if self._document else []
        self._prefix = self._project.name.rpartition("/")[2].lower()

    @property
    def source(self) -> str:
        """The text of its wanted version."""
        if not self._document:
            return ""
        asked = {"deployment": self._document["id"], "number": self._document["version"]}
        key = self._session.get("/versions/", **asked)["items"][0]["id"]
        return str(self._session.get(f"/versions/{key}/")["source"])

    @property
    def of_other_profiles(self) -> set[str]:
        """Its services that no chosen profile has."""
        return set(self._other_profiles())

    def adopt(self, named: Iterable[str] = ()) -> None:
        """Have the files read so that deployed services of other profiles stay, and volumes keep their data.

        The `named` services count whatever their profiles are.
        """
        mounted = (volume.get("src", "") for _, spec in self._specs for volume in spec.get("volume", ()))
        prefix = "" if self._of_files(mounted) else self._prefix
        staying = (*self._other_profiles().values(), *named)
        click.get_current_context().meta[PROJECT] = replace(self._project, prefix=prefix, staying=staying)

    def tell_former_volumes(self, *, yes: bool) -> None:
        """Warn before a project with -p begins on new volumes, while those exist that release 0.3 gave it."""
        names: list[str] = []
        with unless_lacking():
            if self._prefix and not self._document:
                names = [one["Name"] for one in self._session.call("/dms/node/volume/list")["Volumes"]]
        former = self._of_files(names)
        if not former or any(name.startswith(f"{self._prefix}_") for name in set(names).difference(former)):
            return
        renamed = self._prefix + former[0].removeprefix(self._outline.name)
        self._session.output.log(
            f"{self._project.name} begins with empty volumes. Before release 0.4, -p did not name them, and it used "
            f"{', '.join(former)}. To go on with that data, first copy each: "
            f"{DMS} volume copy {former[0]} --as {renamed}"
        )
        if not yes:
            confirm("Begin with empty volumes?", code="former_volumes")

    def ended(self, services: Container[str]) -> dict[str, tuple[int, int]]:
        """Return the version and the attempt of each instance of these services that has ended."""
        rows = instances(self._session, self._document["id"]) if self._document else []
        return {
            full_name(row): (row["version"], row["attempt"])
            for row in rows
            if row["status"] not in UNENDED and (row.get("copy_of") or row["name"]) in services
        }

    def _other_profiles(self) -> dict[str, str]:
        """Return the deployed services that no chosen profile has, by their names in the ensemble."""
        from deployments.spec.translate.naming import derive_allocation_name  # it loads the parser

        deployed = {spec.get("copy_of") or name for name, spec in self._specs}
        named = {derive_allocation_name(service): service for service in self._outline.unchosen}
        return {name: named[name] for name in sorted(deployed & named.keys())}

    def _of_files(self, volumes: Iterable[str]) -> list[str]:
        """Return the volumes that are called after the name in the project's files, and not after that of -p."""
        prefixes = sorted({self._prefix, self._outline.name}, key=len, reverse=True)

        def prefix_of(volume: str) -> str | None:
            return next((one for one in prefixes if volume.startswith(f"{one}_")), None)

        return sorted({one for one in volumes if prefix_of(one) == self._outline.name != self._prefix})
