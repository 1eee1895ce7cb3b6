"""Stores the owner of each secret, dataset, disk image and predecessor that existing work names.

A name whose owner cannot be told gets the owner of the work. The next run is then refused with the reason, instead of
taking what somebody else publishes under that name. No ensemble changes, so no container is replaced.

This is apart from the schema's migration, because PostgreSQL alters no table whose foreign keys the transaction has changed.
"""

import re
from collections.abc import Iterable, Iterator
from functools import cache
from typing import Any

from django.db import migrations
from django.db.models import Min, Q

from capabilities.token.rules.chains import covered

PLACEHOLDER = re.compile(r"(?<!\$)\$\{secret:([^{}\n]*)\}")
NEW = "/dms/node/deployment/new"


def list_allocations(ensemble: Any) -> Iterator[tuple[Any, Any]]:
    """Yield each allocation of a stored ensemble with the parameters of its execution."""
    for allocation in ((ensemble or {}).get("V1", {}).get("allocations") or {}).values():
        yield allocation, (allocation.get("execution") or {}).get("params") or {}


def list_secret_names(ensemble: Any) -> Iterator[str]:
    for allocation, params in list_allocations(ensemble):
        yield from PLACEHOLDER.findall("\n".join(params.get("secret_environment") or ()))
        for entries in (params.get("files"), (params.get("build") or {}).get("secrets"), allocation.get("keys")):
            yield from (entry["secret"] for entry in entries or () if entry.get("secret"))


def list_dataset_mounts(ensemble: Any) -> Iterator[tuple[str, str | None]]:
    """Yield the name of each mounted dataset, and its digest if the ensemble has that."""
    for _, params in list_allocations(ensemble):
        for file in params.get("files") or ():
            if file.get("dataset"):
                yield file["dataset"].partition("@")[0], file.get("digest")


def list_disk_image_names(ensemble: Any) -> Iterator[str]:
    for allocation, params in list_allocations(ensemble):
        if allocation.get("executor") == "vm":
            images = [disk.get("image") for disk in (params, *(params.get("disks") or ()))]
            yield from (image for image in images if image and not image.startswith("/"))


class Migrator:
    def __init__(self, apps: Any, alias: str) -> None:
        self.apps, self.alias = apps, alias
        # The tasks of an array ask the same thousands of times.
        self.find_secret_owner = cache(self._find_secret_owner)
        self.find_dataset_owner = cache(self._find_dataset_owner)

    def get_rows(self, model: str, app: str = "deployments") -> Any:
        return self.apps.get_model(app, model).objects.using(self.alias)

    def get_memberships(self, person: Any) -> Any:
        return self.get_rows("TeamMembership", "capabilities").filter(identity=person)

    def _find_secret_owner(self, person: Any, name: str) -> str | None:
        if "/" in name:
            organisation, _, team_name = name.rpartition("/")[0].partition("/")
            teams = self.get_rows("Team", "capabilities").filter(organisation__name=organisation, name=team_name)
            return next((f"team:{team.pk}" for team in teams), None)
        secrets = self.get_rows("Secret").filter(name=name)
        teams = [row.team_id for row in self.get_memberships(person) if covered(tuple(row.role.capabilities), [NEW])]
        shared = list(secrets.filter(team__in=teams).values_list("team", flat=True))
        if len(shared) == 1 and not secrets.filter(owner=person).exists():
            return f"team:{shared[0]}"
        return str(person.did)

    def _find_dataset_owner(self, person: Any, name: str, digest: str | None) -> Any:
        """`digest` is that of the version which the work has mounted, if any."""
        namesakes = self.get_rows("Dataset").filter(name=name)
        if namesakes.filter(owner=person).exists():
            return person.did
        # A withdrawn dataset keeps its row, so a single row is the one that was meant.
        if namesakes.count() > 1:
            namesakes = namesakes.filter(Q(for_site=True) | Q(team__in=self.get_memberships(person).values("team")))
            if digest:
                namesakes = namesakes.filter(versions__digest=digest)
        return self.pick_owner(person, namesakes)

    def pick_owner(self, person: Any, rows: Any) -> Any:
        owners = set(rows.values_list("owner__did", flat=True))
        return (owners.pop() or "nobody") if len(owners) == 1 else person.did

    def store_name_owners(
        self,
        work: Any,
        ensembles: Iterable[Any],
        variables: Iterable[str] = (),
        digests: Iterable[tuple[str, str | None]] = (),
    ) -> None:
        person = work.owner
        secrets = set(PLACEHOLDER.findall("\n".join(variables)))
        datasets: dict[str, str | None] = {}
        images: set[str] = set()
        for ensemble in ensembles:
            secrets.update(list_secret_names(ensemble))
            datasets.update(list_dataset_mounts(ensemble))
            images.update(list_disk_image_names(ensemble))
        # OWNER/NAME has its owner already.
        kinds = {
            "secrets": {name: owner for name in secrets if (owner := self.find_secret_owner(person, name))},
            "datasets": {
                name: self.find_dataset_owner(person, name, digest or dict(digests).get(name))
                for name, digest in datasets.items()
                if "/" not in name
            },
            "disk_images": {
                name: self.pick_owner(person, self.get_rows("VmImage").filter(name=name))
                for name in images
                if "/" not in name
            },
        }
        if document := {kind: owners for kind, owners in kinds.items() if owners}:
            self.get_rows(type(work).__name__).filter(pk=work.pk).update(name_owners=document)

    def fill_name_owners(self) -> None:
        versions = self.get_rows("Version").values_list("ensemble", flat=True)
        for deployment in self.get_rows("Deployment").filter(site="").select_related("owner").only("owner__did"):
            self.store_name_owners(deployment, versions.filter(deployment=deployment).order_by("number"))
        for array in self.get_rows("Array").select_related("owner"):
            self.store_name_owners(array, [array.ensemble])
        for schedule in self.get_rows("Schedule").filter(service=None).select_related("owner"):
            # The earliest run counts, because a later one may already have got another person's dataset.
            runs = versions.filter(deployment__series=f"schedule:{schedule.pk}").order_by("-created_at")
            digests = [mount for run in runs for mount in list_dataset_mounts(run)]
            self.store_name_owners(schedule, [schedule.ensemble], schedule.one_off.get("Environment") or (), digests)

    def fill_waits(self) -> None:
        for wait in self.get_rows("Wait").all():
            predecessor = (
                self.get_rows("Deployment").filter(pk=wait.after).values_list("owner", "completed_at").first()
                or self.get_rows("Array").filter(pk=wait.after).values_list("owner", "ended_at").first()
            )
            if predecessor is None:
                continue
            wait.after_owner_id, ended_at = predecessor
            # The waiter has the results of the last run only if that ended before the waiter first began.
            if wait.deployment_id:
                begun = self.get_rows("Allocation").filter(deployment=wait.deployment_id)
            else:
                begun = self.get_rows("Deployment").filter(series=f"array:{wait.array_id}")
            begun_at = begun.aggregate(first=Min("created_at"))["first"]
            if wait.met and ended_at and begun_at and ended_at <= begun_at:
                wait.after_ended_at = ended_at
            wait.save(update_fields=["after_owner", "after_ended_at"])


def fill_owners(apps: Any, schema_editor: Any) -> None:
    migrator = Migrator(apps, schema_editor.connection.alias)
    migrator.fill_name_owners()
    migrator.fill_waits()


class Migration(migrations.Migration):
    dependencies = [("deployments", "0069_release_0_5")]

    operations = [migrations.RunPython(fill_owners, migrations.RunPython.noop)]
