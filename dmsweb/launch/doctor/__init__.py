"""Checks of this machine for `./dms doctor`. A failed check says what does not work without it and how to fix it.

Standard library only. Each check takes at most a few seconds. Only the one of a configured identity provider uses the
network beyond this machine.
"""

from __future__ import annotations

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
from dmsweb.launch.doctor.check import Check, Diagnostic, run_checks


def examine(home: Home) -> list[Check]:
    """Run every check."""
    diagnostics: dict[str, Diagnostic] = {
        "python": host.python,
        "redis": host.broker,
        "disk": lambda: host.disk(home),
        "ports": lambda: host.port(home),
        "memory": host.memory,
        "priority": lambda: host.priority(home),
        "clock": host.clock,
        "proxy": host.proxy,
        "settings": host.retired_settings,
        "docker": containers.engine,
        "limits": containers.limits,
        "networks": containers.networks,
        "engine": containers.abilities,
        "network_programs": programs.for_networks,
        "user_namespaces": sandbox.user_namespaces,
        "sandbox": sandbox.sandbox,
        "vm": machines.emulator,
        "gpu": gpu.toolkit,
        "libp2p": network.packages,
        "oidc": identity.provider,
        "upgrade": lambda: upgrade.following(home),
    }
    return run_checks(diagnostics)
