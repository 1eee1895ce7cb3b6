"""What must be so after a run of chaos: each check gives sentences, none when all is well."""

import json
import subprocess
import sys
from collections.abc import Iterable, Mapping
from typing import Any

import docker

from bench.chaos_plan import Plan
from bench.chaos_world import World
from bench.site import ROOT
from workers.network.bridges import SPARE

# Read in a process of its own: the site's database is never opened by hand in one that lives on.
ROWS = """
import json
from deployments.rules import states
from deployments.models import Allocation, AllocationAttempt, Deployment, Part
from node.models import PortReservation, Reservation
attempts = {}
for row in AllocationAttempt.objects.order_by("number").values_list(
    "allocation_id", "number", "asked_at", "ended_at", "cause", "why"
):
    # The instances of one allocation count their attempts together.
    of_allocation = attempts.setdefault(row[0].partition("~")[0], [])
    of_allocation.append([str(value) if value else value for value in row[1:]])
replaced = Allocation.objects.filter(current=False)
print(json.dumps({
    "unfinished": list(Deployment.objects.exclude(status__in=states.TERMINAL).values_list("name", "status")),
    "allocations": list(Allocation.objects.exclude(status__in=states.ALLOCATION_TERMINAL).values_list("pk", "status")),
    "replaced but wanted": list(replaced.filter(desired__in=states.WANTED).values_list("pk", "desired")),
    "parts": list(Part.objects.exclude(state=Part.State.ENDED).values_list("deployment", "state")),
    "reservations": list(Reservation.objects.values_list("allocation_id", flat=True)),
    "ports": list(PortReservation.objects.values_list("allocation_id", flat=True)),
    "attempts": attempts,
}))
"""


def rows(world: World) -> dict[str, Any]:
    """Return what the database says."""
    done = subprocess.run(
        [sys.executable, "manage.py", "shell", "-v", "0", "-c", ROWS],
        cwd=ROOT,
        env=world.environment(),
        capture_output=True,
        text=True,
        timeout=120,
        check=True,
    )
    document: dict[str, Any] = json.loads(done.stdout.strip().splitlines()[-1])
    return document


def standing(
    plan: Plan, acknowledged: Mapping[str, str], deployments: Iterable[Mapping[str, Any]]
) -> list[str]:
    """Say which deployments are not (or not yet) as they must be; everything acknowledged must be there."""
    right = {submission.name: submission.right for submission in plan.submissions()}
    listed_deployments = list(deployments)
    keys = {str(deployment["id"]) for deployment in listed_deployments}
    faults = [f"{name} was acknowledged and is lost" for name, key in acknowledged.items() if key not in keys]
    faults += [f"{name} was never acknowledged" for name in right if name not in acknowledged]
    for deployment in listed_deployments:
        if deployment["status"] not in right.get(deployment["name"], frozenset()):
            faults.append(f"{deployment['name']} is {deployment['status']}: {deployment['reason']}")
    return faults


def attempts(attempt_rows: Mapping[str, list[list[Any]]]) -> list[str]:
    """Say where attempts of one allocation overlap, miss a number, or are open after the end."""
    faults = []
    for allocation, entries in attempt_rows.items():
        if [entry[0] for entry in entries] != list(map(str, range(1, len(entries) + 1))):
            faults.append(f"{allocation}: numbers {[entry[0] for entry in entries]}")
        for before, after in zip(entries, entries[1:], strict=False):
            if before[2] is None or str(before[2]) > str(after[1]):
                faults.append(f"{allocation}: attempt {after[0]} was asked for before {before[0]} had ended")
        if entries and entries[-1][2] is None:
            faults.append(f"{allocation}: attempt {entries[-1][0]} is still open")
    return faults


def left_over(world: World) -> list[str]:
    """Say what is left on the engine, in the home and in the ledger once everything has ended."""
    client = docker.DockerClient(base_url=world.engine.address, timeout=30)
    try:
        faults = [
            f"container {container.name} ({container.status})"
            for container in client.containers.list(
                all=True, filters={"label": "dms.node"}, ignore_removed=True
            )
        ]
        networks = client.networks.list(filters={"label": "dms.deployment"})
        # The node keeps one ready for the next deployment.
        ready = [
            network for network in networks if network.attrs["Labels"]["dms.deployment"].startswith(SPARE)
        ]
        faults += [f"network {network.name}" for network in networks if network not in ready[:1]]
        faults += [f"engine's volume {volume.name}" for volume in client.volumes.list()]
    finally:
        client.close()
    for folder in ("allocations", "sandboxes"):
        place = world.home / "work" / folder
        faults += (
            [f"folder {path.relative_to(world.home)}" for path in place.glob("*")] if place.is_dir() else []
        )
    site_rows = rows(world)
    faults += attempts(site_rows.pop("attempts"))
    return faults + [f"row of {what}: {leftover}" for what, left in site_rows.items() for leftover in left]


def engine_restarts(attempt_rows: Mapping[str, list[list[Any]]]) -> int:
    """Return how many attempts ended because their engine was restarted."""
    return sum(1 for entries in attempt_rows.values() for entry in entries if entry[3] == "engine_restarted")
