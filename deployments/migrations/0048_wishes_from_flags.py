"""Gives every deployment its first version, turns the flags into wishes, and keeps one part for each site.

What runs keeps its key and its attempt, so no container restarts. A commit that other sites have not finished is given
up, and the engine asks for bids again.
"""

from itertools import groupby, islice
from typing import Any

from django.db import migrations
from django.db.models import F, OuterRef, Subquery
from django.utils import timezone

ENDED = ("completed", "failed", "terminated", "stopped")
BEGUN = ("allocating", "allocated")
COMMITTING = ("wanted", "committed", "refused")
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
    deployments.filter(stop_wanted=True).update(desired="stop")
    deployments.filter(fail_wanted=True).update(desired="stop", failure=F("reason"))
    deployments.filter(fail_wanted=True, failure="").update(failure="it has failed")
    instances.filter(status__in=ENDED).update(restart_at=None, desired_why="")
    instances.filter(stop_wanted=True, desired_why="").update(desired="stop")
    instances.filter(stop_wanted=True).exclude(desired_why="").update(desired_attempt=F("attempt") + 1)
    instances.filter(status__in=("terminated", "stopped")).update(desired="stop")
    instances.filter(moves=True).update(desired="retire")
    # The lease of the job decides for all its instances.
    of_jobs = instances.exclude(deployment__site="")
    of_jobs.update(leased=True)
    of_jobs.filter(deployment__status="Committing", status="pending", desired="run").update(desired="hold")


def parts(apps: Any, schema_editor: Any) -> None:
    stored, instances = rows(apps, schema_editor, "Part"), rows(apps, schema_editor, "Allocation")
    now = timezone.now()
    uncommitted = stored.filter(state__in=COMMITTING)
    unbegun = instances.filter(deployment__in=uncommitted.values("deployment"), node__site="", start_wanted=False)
    unbegun.filter(deployment__status="Committing").update(
        desired="hold", status="failed", reason="refused", detail="this site got a new release meanwhile"
    )
    uncommitted.update(state="reverting", stop_asked_at=now, next_at=now, tries=0)
    listed = list(stored.order_by("deployment", "site", "epoch"))
    for _, of_site in groupby(listed, lambda part: (part.deployment_id, part.site)):
        rounds = list(of_site)
        for part in rounds:
            _give_to_instances(part, instances)
        # A site has one job of a deployment. It refuses a second one for as long as it runs the first.
        kept = max(rounds, key=lambda part: (part.state in BEGUN, part.epoch))
        stored.filter(pk__in=[part.pk for part in rounds if part is not kept]).delete()
    stored.update(whole=True, generation=1)
    stored.filter(state__in=("allocated", "ended")).update(observed_generation=1)


def _give_to_instances(part: Any, instances: Any) -> None:
    """Store with the instances of a part what the part knew of them: round, host and lease."""
    deployment = part.deployment
    nodes = deployment.ensemble["V1"]["nodes"]
    moves = any(nodes[name].get("failure_recovery") == "redeploy" for name in part.nodes if name in nodes)
    leased = moves or deployment.running_at is None or part.state == "allocating"
    for name, node_id in part.nodes.items():
        there = instances.filter(deployment=deployment, ensemble_node=name, node=node_id)
        for key, allocation in there.filter(created_at__gte=part.created_at).values_list("pk", "name"):
            ports = part.ports.get(allocation)
            host = (ports and ports[0].get("host")) or part.host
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
                    reason="node_lost",
                    detail="its node was lost under an earlier release, which kept no record of it",
                    ended_at=deployment.updated_at,
                )


class Migration(migrations.Migration):
    dependencies = [("deployments", "0047_versions_and_wishes")]

    operations = [
        migrations.RunPython(step, migrations.RunPython.noop) for step in (versions, wishes, parts, lost_instances)
    ]
