"""Compares the rows of simulated sites with each other, and with what really runs. Each function yields problems."""

import json
from collections import defaultdict
from collections.abc import Iterator
from itertools import permutations

from deployments.rules import states
from tests.support.simulation.site import Site
from tests.support.simulation.world import World

INSTANCES = """
    SELECT a.id, a.status, a.attempt, a.execution_id, a.ports, a.deployment_id, n.site
    FROM deployments_allocation a JOIN node_node n ON n.id = a.node_id ORDER BY a.round
"""
DEPLOYMENTS = """
    SELECT d.id, d.status, d.desired, d.site, d.queued_at IS NOT NULL, u.state
    FROM deployments_deployment d LEFT JOIN deployments_update u ON u.id = d.update_id
"""
# Two sites may give an instance different keys, but agree on its name and its round.
LIVE = """
    SELECT a.deployment_id, a.name, a.round FROM deployments_allocation a
    JOIN deployments_deployment d ON d.id = a.deployment_id JOIN node_node n ON n.id = a.node_id
    WHERE a.status IN ('pending', 'running') AND d.site = ? AND n.site = ?
"""
ATTEMPTS = "SELECT allocation_id, number, ended_at IS NULL FROM deployments_allocationattempt ORDER BY number"


def iter_bookkeeping_problems(site: Site) -> Iterator[str]:
    """Check what holds after every commit: each unfinished instance has its resources, its ports and one attempt."""
    query = site.database.query
    reservations = dict(query("SELECT allocation_id, state FROM node_reservation"))
    reserved_ports, attempts = defaultdict(set), defaultdict(list)
    for key, port in query("SELECT allocation_id, port FROM node_portreservation"):
        reserved_ports[key].add(port)
    for key, number, is_open in query(ATTEMPTS):
        attempts[key].append((number, is_open))
    for key, status, attempt, execution_id, ports, _, other_site in query(INSTANCES):
        if other_site or status in states.ALLOCATION_TERMINAL:
            if not other_site and any(is_open for _, is_open in attempts[key]):
                yield f"{key} is {status}, with an open attempt"
            continue
        reservation = reservations.pop(key, None)
        if status == "running" and reservation != "allocated":
            yield f"{key} runs, and its resources are {reservation}"
        if reserved_ports.pop(key, set()) != {port["public"] for port in json.loads(ports)}:
            yield f"{key} does not hold its ports {ports}"
        if [number for number, is_open in attempts[key] if is_open] != ([attempt] if execution_id else []):
            yield f"{key} is in attempt {attempt}, and has the attempts {attempts[key]}"
    if left := [*reservations, *reserved_ports]:
        yield f"{site.name} reserves resources or ports for {left}, which have ended"
    running = [
        container.request.allocation_id for machine in site.machines for container in machine.engine.running
    ]
    if len(set(running)) != len(running):
        yield f"an instance has two containers: {running}"


def iter_unsettled_work(world: World) -> Iterator[str]:
    """Check what holds some time after the last fault: nothing is under way, all agree, and nothing is left over."""
    for site in world.sites:
        yield from iter_bookkeeping_problems(site)
        yield from _iter_unsettled_deployments(site)
        yield from _iter_leftovers(site)
    for site, provider in permutations(world.sites, 2):
        expected, found = (
            site.database.query(LIVE, "", provider.did),
            provider.database.query(LIVE, site.did, ""),
        )
        if differences := set(expected) ^ set(found):
            yield f"{site.name} and its provider {provider.name} disagree about {differences}"


def _iter_unsettled_deployments(site: Site) -> Iterator[str]:
    instances = site.database.query(INSTANCES)
    for key, status, desired, orchestrator, is_queued, update in site.database.query(DEPLOYMENTS):
        statuses = {row[1] for row in instances if row[5] == key} - states.ALLOCATION_TERMINAL
        if status in states.TERMINAL:
            is_settled = not statuses
        elif desired != "run":
            is_settled = False
        elif orchestrator:
            is_settled = bool(statuses)
        else:
            waits = is_queued or update in (states.UpdateState.PAUSED, states.UpdateState.HALTED)
            is_settled = waits or (status == states.RUNNING and "running" in statuses)
        if not is_settled:
            yield f"{key[:8]} is {status} at {site.name}, with instances that are {statuses}"


def _iter_leftovers(site: Site) -> Iterator[str]:
    rows = site.database.query(INSTANCES)
    expected = {
        execution_id for _, status, _, execution_id, *_, place in rows if status == "running" and not place
    }
    engines = [machine.engine for machine in site.machines]
    containers = [container for engine in engines for container in engine.containers.values()]
    running = {container.request.execution_id for container in containers if container.is_running}
    if running != expected:
        yield f"{site.name} runs {running}, and its rows say {expected}"
    for container in containers:
        if not (container.is_running or container.request.workload.keep_container):
            yield f"{site.name} has not removed {container}"
    unfinished = {
        key for key, status, *_ in site.database.query(DEPLOYMENTS) if status not in states.TERMINAL
    }
    if networks := {key for engine in engines for key in engine.networks} - unfinished:
        yield f"{site.name} has not removed the networks of {networks}"


def wait_until_settled(world: World, within_s: float = 600) -> None:
    """Let time pass until `iter_unsettled_work` finds nothing."""
    __tracebackhide__ = True
    try:
        world.run_until(lambda: not any(iter_unsettled_work(world)), within_s, what="all work to settle")
    except AssertionError as error:
        error.add_note("\n".join(iter_unsettled_work(world)))
        raise
