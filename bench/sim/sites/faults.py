"""Machines that die, are suspended or cut off, sites whose processes crash, and their return."""

from bench.sim.sites.world import Node, Site, World
from capabilities.config.numbers import NUMBERS
from deployments.rules.failures import Cause


def power(world: World, node: Node, *, on: bool) -> None:
    """Switch a machine off, which ends all that runs there, or on. A site goes with its host."""
    was_up, node.on = node.site.up, on
    for key, deployment in () if on else list(node.executions.items()):
        deployment.worker.kill(key)
    _changed(world, node.site, was_up=was_up)


def cut(world: World, node: Node, *, off: bool) -> None:
    """Cut a host off from all other sites, or a further node from its site; or join it again."""
    if node is node.site.nodes[0]:
        node.site.cut = off
    else:
        node.cut = off
        _changed(world, node.site, was_up=node.site.up)


def crash(world: World, site: Site, *, away: bool) -> None:
    """End the processes of a site while its containers run on, or start them."""
    was_up, site.crashed = site.up, away
    _changed(world, site, was_up=was_up)


def suspend(world: World, site: Site, *, suspended: bool) -> None:
    """Let a site stand still together with its containers, or continue."""
    was_up, site.suspended = site.up, suspended
    _changed(world, site, was_up=was_up)


def _changed(world: World, site: Site, *, was_up: bool) -> None:
    starts = site.up and not was_up
    site.starts += starts
    if starts:
        site.downtimes.append((site.down_since, world.loop.now))
    elif was_up and not site.up:
        site.down_since = world.loop.now
    for node in site.nodes:
        if node.works:
            _back(node)
        elif node is not site.nodes[0]:
            if node.silent_since is None:
                node.silent_since = world.loop.now
                world.loop.after(NUMBERS.job_lease_s, _fence, node, node.silent_since)
            world.loop.after(NUMBERS.node_lost_after_s, _lose, world, node, node.silent_since)
    for deployment in list(site.deployments.values()) if site.up else ():
        if starts:
            deployment.recover()
        else:
            deployment.advance()


def _fence(node: Node, since: float) -> None:
    for key, deployment in list(node.executions.items()) if node.silent_since == since else ():
        if deployment.instance(key).fenced:
            deployment.worker.kill(key)


def _lose(world: World, node: Node, since: float) -> None:
    if node.silent_since == since and node.lost_at is None and node.site.up:
        node.lost_at = world.now
        for deployment in node.site.deployments.values():
            deployment.wake()


def _back(node: Node) -> None:
    """Remove what was written off meanwhile, and confirm its end."""
    node.silent_since = node.lost_at = None
    for deployment in node.site.deployments.values():
        for instance in (
            instance
            for instance in deployment.rows.instances
            if instance.machine.id == node.id and not instance.live
        ):
            deployment.worker.kill(instance.key)
            if instance.cause == Cause.UNCONFIRMED:
                deployment.change(instance.key, cause="stopped")
