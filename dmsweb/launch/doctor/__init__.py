"""Checks of this machine for `./dms doctor`. A failed check says what does not work without it and how to fix it.

Standard library only. Each check takes at most a few seconds. Only the one of a configured identity provider uses the
network beyond this machine.
"""

from dmsweb.home import Home
from dmsweb.launch.check_result import CheckResult, Diagnostic, run_checks
from dmsweb.launch.doctor import containers, gpu, host, identity, machines, network, sandbox, upgrade


def run_machine_checks(home: Home) -> list[CheckResult]:
    """Run every check."""
    diagnostics: dict[str, Diagnostic] = {
        "python": host.check_python,
        "redis": host.check_broker,
        "disk": lambda: host.check_disk(home),
        "ports": lambda: host.check_port(home),
        "memory": host.check_memory,
        "priority": lambda: host.check_priority(home),
        "clock": host.check_clock,
        "proxy": host.check_proxy,
        "docker": containers.check_engine,
        "limits": containers.check_limits,
        "networks": containers.check_networks,
        "engine": containers.check_engine_features,
        "network_programs": network.check_network_programs,
        "user_namespaces": sandbox.check_user_namespaces,
        "sandbox": sandbox.check_sandbox,
        "vm": machines.check_emulator,
        "gpu": gpu.check_gpu_toolkit,
        "gpu_suspend": gpu.check_gpu_suspend,
        "gpu_toolkit": gpu.check_toolkit_version,
        "libp2p": lambda: network.check_libp2p_packages(home),
        "oidc": identity.check_identity_provider,
        "upgrade": lambda: upgrade.check_upgrade_steps(home),
    }
    return run_checks(diagnostics)
