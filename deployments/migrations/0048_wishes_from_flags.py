"""Gives every deployment its first version, turns the flags into wishes, and keeps one part for each site.

What runs keeps its key and its attempt, so no container restarts. A commit that other sites have not finished is given
up, and the engine asks for bids again.
"""

from itertools import groupby, islice
from typing import Any

from django.db import migrations
from django.db.migrations.exceptions import IrreversibleError
from django.db.models import Exists, F, OuterRef, Q, Subquery
from django.utils import timezone

ENDED = ("completed", "failed", "terminated", "stopped")
BEGUN = ("allocating", "allocated")
UNCOMMITTED = ("wanted", "committed", "refused")
BATCH = 500


def rows(apps: Any, schema_editor: Any, model: str) -> Any:
    return apps.get_model("deployments", model).objects.using(schema_editor.connection.alias)


def versions(apps: Any, schema_editor: Any) -> None:
    deployments, stored = rows(apps, schema_editor, "Deployment"), rows(apps, schema_editor, "Version")
    keys = iter(list(deployments.values_list("pk", flat=True)))
    while batch := list(islice(keys, BATCH)):
        columns = deployments.filter(pk__in=batch).values(
            "source", "ensemble", "created_at", deployment_id=F("pk"), author=F("owner__did")
        )
        stored.bulk_create(stored.model(number=1, **one) for one in columns)
    deployments.update(version=Subquery(stored.filter(deployment=OuterRef("pk")).values("pk")))
    own = deployments.filter(pk=OuterRef("deployment_id")).order_by()
    rows(apps, schema_editor, "Allocation").update(
        version=Subquery(own.values("version")), round=Subquery(own.values("attempt"))
    )


def wishes(apps: Any, schema_editor: Any) -> None:
    deployments, instances = rows(apps, schema_editor, "Deployment"), rows(apps, schema_editor, "Allocation")
    deployments.filter(completed_at=None).update(unreconciled=True)
    deployments.filter(stop_wanted=True).update(desired="stop")
    deployments.filter(fail_wanted=True).update(desired="stop", failure=F("reason"))
    deployments.filter(fail_wanted=True, failure="").update(failure="it has failed")
    instances.filter(status__in=ENDED).update(restart_at=None, desired_why="")
    instances.filter(stop_wanted=True, desired_why="").update(desired="stop")
    instances.filter(stop_wanted=True).exclude(desired_why="").update(desired_attempt=F("attempt") + 1)
    instances.filter(status__in=("terminated", "stopped")).update(desired="stop")
    # A task that completed before it had to leave its node is done.
    instances.filter(moves=True).exclude(status="completed").update(desired="retire")
    # The lease of the job decides for all its instances.
    of_jobs = instances.exclude(deployment__site="")
    of_jobs.update(leased=True)
    of_jobs.filter(deployment__status="Committing", status="pending", desired="run").update(desired="hold")


def undone_rounds(apps: Any, schema_editor: Any) -> None:
    """Retire the instances of rounds that were being undone, or whose commit is given up now."""
    stored, instances = rows(apps, schema_editor, "Part"), rows(apps, schema_editor, "Allocation")
    undone = stored.filter(deployment=OuterRef("pk"), epoch=OuterRef("attempt")).exclude(state__in=BEGUN)
    # Nobody can stop a single allocation of a launch. Its deployment was about to ask for bids again.
    stopped = instances.filter(deployment=OuterRef("pk"), desired="stop").exclude(status="completed")
    launches = rows(apps, schema_editor, "Deployment").filter(
        Exists(undone) | Exists(stopped),
        site="",
        desired="run",
        status__in=("Committing", "Provisioning"),
        running_at=None,
    )
    instances.filter(deployment__in=list(launches.values_list("pk", flat=True))).update(desired="retire")
    for part in stored.filter(state="refused", deployment__status="Updating"):
        _instances_of(part, instances).update(desired="retire")
    now = timezone.now()
    stored.filter(state__in=UNCOMMITTED).update(state="reverting", stop_asked_at=now, next_at=now, tries=0)


def parts(apps: Any, schema_editor: Any) -> None:
    stored, instances = rows(apps, schema_editor, "Part"), rows(apps, schema_editor, "Allocation")
    listed = list(stored.order_by("deployment", "site", "epoch"))
    for _, of_site in groupby(listed, lambda part: (part.deployment_id, part.site)):
        rounds = list(of_site)
        for part in rounds:
            _give_to_instances(part, _instances_of(part, instances))
        # A site has one job of a deployment. It refuses a second one for as long as it runs the first.
        kept = max(rounds, key=lambda part: (part.state in BEGUN, part.epoch))
        stored.filter(pk__in=[part.pk for part in rounds if part is not kept]).delete()
    stored.update(whole=True, generation=1)
    stored.filter(state__in=("allocated", "ended")).update(observed_generation=1)
    # The request to stop an allocation may not have arrived, so it is sent again.
    stopping = instances.filter(desired="stop").exclude(status__in=ENDED)
    there = stopping.filter(deployment=OuterRef("deployment"), node__site=OuterRef("site"))
    for part in stored.filter(Exists(there), state="allocated"):
        stopping.filter(deployment=part.deployment_id, node__site=part.site).update(generation=2)
        stored.filter(pk=part.pk).update(generation=2)


def _instances_of(part: Any, instances: Any) -> Any:
    placed = Q(pk__in=())
    for name, node_id in part.nodes.items():
        placed |= Q(ensemble_node=name, node=node_id)
    return instances.filter(placed, deployment=part.deployment_id, created_at__gte=part.created_at)


def _give_to_instances(part: Any, instances: Any) -> None:
    """Store with the instances of a part what the part knew of them: round, host and lease."""
    deployment = part.deployment
    nodes = deployment.ensemble["V1"]["nodes"]
    moves = any(nodes[name].get("failure_recovery") == "redeploy" for name in part.nodes if name in nodes)
    leased = moves or deployment.running_at is None or part.state == "allocating"
    for key, name in instances.values_list("pk", "name"):
        ports = part.ports.get(name)
        host = str((ports and ports[0].get("host")) or part.host)
        instances.filter(pk=key).update(round=part.epoch, generation=1, leased=leased, host=host[:255])


def lost_instances(apps: Any, schema_editor: Any) -> None:
    """Store a retired instance for each allocation that waits for another place, so that its attempts count on."""
    instances = rows(apps, schema_editor, "Allocation")
    for deployment in rows(apps, schema_editor, "Deployment").exclude(attempts_before={}).filter(site=""):
        body = deployment.ensemble["V1"]
        placed = set(instances.filter(deployment=deployment).values_list("name", flat=True))
        for node, spec in body["nodes"].items():
            for name in deployment.attempts_before.keys() & set(spec["allocations"]) - placed:
                instances.create(
                    id=f"{deployment.pk}_{node}.{name}",
                    deployment=deployment,
                    version_id=deployment.version_id,
                    owner_id=deployment.owner_id,
                    node_id=deployment.orchestrator_id,
                    ensemble_node=node,
                    name=name,
                    spec=body["allocations"][name],
                    type=body["allocations"][name]["type"],
                    executor=body["allocations"][name]["executor"],
                    attempt=deployment.attempts_before[name],
                    desired="retire",
                    status="terminated",
                    reason="stopped",
                    detail="it left its node under an earlier release, which kept no record of that node",
                    ended_at=deployment.updated_at,
                )


def flags(apps: Any, schema_editor: Any) -> None:
    """Turn wishes into flags again. The earlier tables have no place for a replaced instance or a changed part."""
    deployments, instances = rows(apps, schema_editor, "Deployment"), rows(apps, schema_editor, "Allocation")
    later = Q(id__contains="~") | Q(desired__in=("hold", "standby", "retire"))
    if instances.filter(later).exists() or any(rows(apps, schema_editor, one).exists() for one in ("Part", "Job")):
        raise IrreversibleError("work has moved, or involves other sites: restore a backup of the earlier release")
    version = rows(apps, schema_editor, "Version").filter(pk=OuterRef("version"))
    deployments.update(source=Subquery(version.values("source")), ensemble=Subquery(version.values("ensemble")))
    deployments.filter(desired="stop").update(stop_wanted=True)
    deployments.exclude(failure="").update(fail_wanted=True)
    instances.exclude(execution_id="").update(start_wanted=True)
    instances.filter(Q(desired="stop") | Q(desired_attempt__gt=F("attempt"))).update(stop_wanted=True)
    instances.filter(Q(desired="stop") | Q(stop_wanted=False, restart_at=None)).update(desired_why="")


class Migration(migrations.Migration):
    dependencies = [("deployments", "0047_versions_and_wishes")]

    operations = [
        migrations.RunPython(versions, flags),
        *(
            migrations.RunPython(step, migrations.RunPython.noop)
            for step in (wishes, undone_rounds, parts, lost_instances)
        ),
    ]
