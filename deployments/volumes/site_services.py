"""The orchestrator's rows of volumes on other sites: noted when they are mounted, compared, and given to a person."""

import functools
from collections.abc import Collection, Iterable, Mapping
from datetime import datetime
from uuid import UUID

from django.db import transaction

from capabilities.models import Identity
from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal
from deployments.models import Allocation, AllocationTombstone, Deployment, Part
from deployments.rules import states
from deployments.volumes.messages import StoredVolume
from deployments.volumes.services import is_named_volume
from node.machines.signals import capacity_freed
from node.models import Node, Volume
from node.pages.live import publish_live_update
from node.selectors import host_node
from node.volumes.person_keys import append_person_key, derive_person_key, split_person_key


def record_remote_mounts(allocations: Collection[Allocation], now: datetime) -> None:
    """Note the named volumes of allocations that have just started on another site."""
    rows = Allocation.objects.filter(pk__in=[row.pk for row in allocations]).select_related("owner", "node")
    for row in rows:
        key = derive_person_key(row.owner.did, row.node.site)
        for name in _list_named_volumes(row):
            mounted = {"mounted_at": now, "last_allocation": row.pk}
            Volume.objects.update_or_create(
                node=row.node,
                folder=key,
                name=name,
                defaults=mounted,
                create_defaults=mounted | {"owner": row.owner, "stored_as": append_person_key(name, key)},
            )
            publish_live_update(f"identity.{row.owner_id}")


def _list_named_volumes(allocation: Allocation) -> set[str]:
    return {mount.src for mount in allocation.parsed_spec.volumes if mount.src and is_named_volume(mount)}


def sync_remote_volumes(
    site: str, reported_volumes: Iterable[StoredVolume], asked_at: datetime, *, whole: bool
) -> None:
    """Bring the rows in line with what a site has listed. If that is the `whole` list, what it lacks is missing."""
    nodes = {node.peer_id: node for node in Node.known.filter(site=site)}
    reported_by_key = {
        (nodes[volume.peer].pk, volume.name): volume for volume in reported_volumes if volume.peer in nodes
    }
    people = functools.cache(lambda: _map_person_keys(site))
    with transaction.atomic():
        rows = list(Volume.objects.filter(node__site=site))
        for place in reported_by_key.keys() - {(row.node_id, row.stored_as) for row in rows}:
            if discovered := _create_discovered_volume(site, place[0], reported_by_key[place], people()):
                rows.append(discovered)
        for row in rows:
            if reported := reported_by_key.get((row.node_id, row.stored_as)):
                _apply_report(row, reported, asked_at)
            elif whole and not row.incoming_at and (row.mounted_at or row.created_at) < asked_at:
                _mark_missing(row, asked_at)


def _map_person_keys(site: str) -> dict[str, Identity]:
    """Return this site's people by their keys at a site. If only one has ever run there, no key means them, too."""
    people = {derive_person_key(person.did, site): person for person in Identity.objects.all()}
    names = Node.known.filter(site=site).values("name")
    ran = {
        *AllocationTombstone.objects.filter(node_name__in=names)
        .order_by()
        .values_list("owner_did", flat=True)
        .distinct(),
        *Part.objects.filter(site=site).values_list("deployment__owner__did", flat=True).distinct(),
    }
    only = people.get(derive_person_key(ran.pop(), site)) if len(ran) == 1 else None
    return people | {"": only} if only else people


def _create_discovered_volume(
    site: str, node_id: UUID, reported: StoredVolume, people: Mapping[str, Identity]
) -> Volume | None:
    """Store a volume that this site did not know; None if its person has another one of that name there."""
    name, key = split_person_key(reported.name)
    owner = people.get(key)
    if not key and (
        reported.deployment_name or Volume.objects.filter(node=node_id, owner=owner, name=name).exists()
    ):
        owner = None  # the provider would not mount it for them, or they have begun a new one meanwhile
    row, new = Volume.objects.get_or_create(
        node_id=node_id,
        folder=derive_person_key(owner.did, site) if owner else "",
        name=name if owner else reported.name,
        defaults={
            "owner": owner,
            "stored_as": reported.name,
            "deployment_name": reported.deployment_name,
            "allocation_name": reported.allocation_name,
            "destination": reported.destination,
        },
    )
    return row if new else None


def _apply_report(row: Volume, reported: StoredVolume, now: datetime) -> None:
    before = (row.used_bytes, row.missing_at)
    row.missing_at = (row.missing_at or now) if reported.missing else None
    if reported.used_bytes is not None:
        row.used_bytes, row.measured_at = reported.used_bytes, now
    if row.deployment_name:
        # Only the provider knows which volumes an image declares, so the start of an allocation has noted none.
        last = Allocation.objects.filter(
            pk=reported.last_allocation, owner=row.owner_id, node=row.node_id
        ).first()
        if last is not None:
            row.last_allocation, row.deployment_key = last.pk, last.deployment_id
            row.mounted_at = last.started_at or row.mounted_at
            row.save(update_fields=["last_allocation", "deployment_key", "mounted_at"])
    row.save(update_fields=["used_bytes", "measured_at", "missing_at"])
    if before != (row.used_bytes, row.missing_at):
        publish_live_update(f"identity.{row.owner_id}")


def _mark_missing(row: Volume, now: datetime) -> None:
    """Mark a volume as missing, so that nothing starts on an empty one. Forget one that nobody can ask for."""
    named_so = Deployment.objects.filter(owner=row.owner_id, name=row.deployment_name, delete_wanted=False)
    if row.owner_id is None or (row.deployment_name and not named_so.exists()):
        row.delete()
    elif row.missing_at is None:
        Volume.objects.filter(pk=row.pk).update(missing_at=now, used_bytes=0)
        publish_live_update(f"identity.{row.owner_id}")


def assign_remote_volume(node: Node, stored_as: str, owner: Identity, name: str) -> Volume:
    """Make a volume on another site that of one person, under `name`. The others who used it lose it.

    Raise Refusal if the person has another volume of that name there, or while it is mounted for somebody else.
    """
    with transaction.atomic():
        rows = Volume.objects.filter(node=node, stored_as=stored_as)
        if Volume.objects.filter(node=node, owner=owner, name=name).exclude(stored_as=stored_as).exists():
            raise Refusal(
                "exists",
                f"{owner} has another volume called {name} on {node.name}",
                status=409,
                hint=f"give this one another name: {DMS} volumes assign NAME --to PERSON --as OTHER",
            )
        _require_unmounted(node, {(row.owner_id, row.name) for row in rows} - {(owner.pk, name)})
        kept = rows.filter(owner=owner).first() or rows.first() or Volume(node=node, stored_as=stored_as)
        rows.exclude(pk=kept.pk).delete()
        if kept.owner_id != owner.pk:
            kept.last_allocation = ""  # the team of the former owner must not keep it
        kept.owner, kept.folder, kept.name, kept.disputed = (
            owner,
            derive_person_key(owner.did, node.site),
            name,
            False,
        )
        kept.save()
        publish_live_update(f"identity.{owner.pk}")
        capacity_freed.send(sender=None, node_id=host_node().pk)  # deployments may wait for this decision
    return kept


def _require_unmounted(node: Node, losing: Collection[tuple[int | None, str]]) -> None:
    running = Allocation.objects.filter(node=node).exclude(status__in=states.ALLOCATION_TERMINAL)
    for row in running.select_related("owner", "deployment"):
        if any((row.owner_id, name) in losing for name in _list_named_volumes(row)):
            raise Refusal(
                "volume_mounted",
                f"the deployment {row.deployment.name} of {row.owner} mounts the volume",
                status=409,
                hint=f"stop it first: {DMS} stop {row.deployment_id[:8]}",
            )
