"""The checks of `doctor` on the machine of a site, with those that ask the running site."""

from capabilities.rules.refusal import Refusal
from dmsweb.cli.common.session import Session
from dmsweb.cli.launch.site import fetch_site_nodes
from dmsweb.client.session import warn_on_refusal
from dmsweb.launch import control
from dmsweb.launch.check_result import CheckResult, run_checks
from dmsweb.launch.doctor import backups, connections, firewall, run_machine_checks, setups
from dmsweb.launch.doctor.sandbox import build_sandbox_result
from node.machines.rules.gpu_state import GpuState, GpuStatus
from node.machines.rules.gpus import Gpu
from node.machines.rules.hardware import GpuUse
lazy from dmsweb.launch.doctor import trial
lazy from dmsweb.launch.doctor.sleep import check_sleep_lock


def check_site_machine(session: Session, *, compute: bool) -> list[CheckResult]:
    """Run all checks. With `compute`, each free NVIDIA card also runs a small computation."""
    overrides = {check.name: check for check in run_checks({"sandbox": lambda: _check_site_sandbox(session)})}
    checks = [overrides.get(check.name, check) for check in run_machine_checks(session.home)]
    return checks + run_checks(
        {
            "snap": setups.check_snap,
            "rootless": setups.check_rootless,
            setups.NAME: lambda: setups.check_wsl(session.home),
            "sleep": lambda: _check_site_sleep(session),
            "ufw": setups.check_ufw,
            trial.NAME: lambda: trial.check_container(session.home),
            "gpu_cards": lambda: trial.check_cards(session.home, _read_gpu_states(session), compute=compute),
            firewall.NAME: lambda: _check_site_firewall(session),
            backups.NAME: lambda: _check_site_backups(session),
            "hosts": lambda: _check_site_hosts(session),
            connections.NAME: lambda: _check_site_connections(session),
        }
    )


def _check_site_sandbox(session: Session) -> CheckResult | None:
    """Return the running site's own check of the sandbox, or None.

    A system service and this shell may have different permissions, so a check made here can differ from it.
    """
    document = control.read_site_status(session.home)
    node = next(
        (item for item in fetch_site_nodes(session, document) if item["did"] == document["did"]), None
    )
    report = (node or {"executors": {}})["executors"].get("process")
    if not report:
        return None
    return build_sandbox_result(
        bool(report["available"]),
        f"the running site: {report['detail']}",
        report.get("hint", ""),
        polled=bool(report.get("unlimited")),
    )


def _check_site_firewall(session: Session) -> CheckResult:
    """Return the last proof of this machine's node."""
    document = control.read_site_status(session.home)
    if not document["ready"] or session.url:
        return CheckResult(firewall.NAME, True, "the node tests it while it runs")
    try:
        return firewall.check_firewall_status(session.call("/dms/firewall/status", {"Node": document["did"]}))
    except Refusal as refusal:
        return CheckResult(firewall.NAME, True, f"the site does not tell: {refusal.detail}")


def _check_site_sleep(session: Session) -> CheckResult | None:
    """Return whether work keeps this machine awake; None unless it has a screen and its site runs."""
    from workers.probes import gpu, screen, wsl

    document = control.read_site_status(session.home)
    if not document["ready"] or session.url or wsl.is_wsl() or not screen.has_screen(gpu.list_gpu_uses()):
        return None
    with warn_on_refusal(session.output, "it is not known whether work keeps this machine awake"):
        preferences = session.call("/dms/node/preferences/get", {"Node": document["did"]})["Preferences"]
        return check_sleep_lock(session.home, keep_awake=preferences.get("keep_awake", False))
    return None


def _read_gpu_states(session: Session) -> list[GpuState] | None:
    """Return the states of this machine's cards; None unless its running site tells them."""
    document = control.read_site_status(session.home)
    if not document["ready"] or session.url:
        return None
    try:
        reports = session.call("/dms/node/hardware/usage", {"Node": document["did"]}).get("GPUs") or ()
    except Refusal:
        return None
    cards = ((Gpu.parse(report["GPU"]), report) for report in reports)
    return [
        GpuState(gpu, GpuStatus(report["Status"]), report["Reason"], GpuUse(gpu)) for gpu, report in cards
    ]


def _check_site_backups(session: Session) -> CheckResult:
    """Return how the backups of the running site stand."""
    if control.read_site_status(session.home)["ready"] and not session.url:
        with warn_on_refusal(session.output, "the state of the backups is not known"):
            return backups.check_backup_status(session.call("/dms/backup/status"))
    return backups.check_backup_status(None)


def _check_site_hosts(session: Session) -> list[CheckResult]:
    """Return whether a site with several hosts would outlive each of them."""
    document = control.read_site_status(session.home)
    if document["ready"] and document["leads"] is not None and document["url"] and not session.url:
        with warn_on_refusal(session.output, "the state of the hosts is not known"):
            return connections.check_host_redundancy(session.call("/dms/node/hosts/list"))
    return []


def _check_site_connections(session: Session) -> list[CheckResult]:
    """Return the state of the endpoint, and whether each pooled site and this one reach each other."""
    document = control.read_site_status(session.home)
    if document["ready"] and document["url"] and not session.url:
        with warn_on_refusal(session.output, "the connections to other sites are not known"):
            return connections.check_connections(session.call("/dms/node/peers/check"))
    return connections.check_connections(None)
