"""Checks of this machine for `./dms doctor`. A failed check says what does not work without it and how to fix it.

Standard library only. Each check takes at most a few seconds. Only the one of a configured identity provider uses the
network beyond this machine.
"""

from __future__ import annotations

from collections.abc import Callable

from dmsweb.home import Home
from dmsweb.launch.doctor import (
    containers,
    gpu,
    host,
    identity,
    machines,
    network,
    programs,
    sandbox,
    upgrade,
)
from dmsweb.launch.doctor.check import Check


def examine(home: Home) -> list[Check]:
    """Run every check."""
    checks: list[Callable[[], Check | None]] = [
        host.python,
        host.broker,
        lambda: host.disk(home),
        lambda: host.port(home),
        host.memory,
        lambda: host.priority(home),
        host.clock,
        host.proxy,
        host.retired_settings,
        containers.engine,
        containers.limits,
        containers.networks,
        containers.abilities,
        programs.for_networks,
        sandbox.user_namespaces,
        sandbox.sandbox,
        machines.emulator,
        gpu.toolkit,
        network.packages,
        identity.provider,
    ]
    return [found for check in checks if (found := check())] + upgrade.following(home)
