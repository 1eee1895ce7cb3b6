"""A diagnostic that crashes is one failed check, and the others still run."""

from pathlib import Path
from types import SimpleNamespace

import pytest

from dmsweb.home import Home
from dmsweb.launch.doctor import run_machine_checks, sandbox
from workers.executors import registry
from workers.executors.base import Availability
from workers.probes import gpu


def crash(*_: object) -> None:
    raise AttributeError("no such call")


def test_doctor_reports_crash_and_continues(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sandbox, "check_sandbox", crash)
    checks = {check.name: check for check in run_machine_checks(Home(tmp_path))}
    assert [name for name, check in checks.items() if "crashed" in check.detail] == ["sandbox"]
    assert "AttributeError: no such call" in checks["sandbox"].detail
    assert not checks["sandbox"].ok and not checks["sandbox"].needed
    assert "gpu" in checks


def test_crash_in_one_executor_check_does_not_hide_the_others(monkeypatch: pytest.MonkeyPatch) -> None:
    executors = {
        "process": SimpleNamespace(check_availability=crash),
        "docker": SimpleNamespace(check_availability=lambda: Availability(True)),
    }
    monkeypatch.setattr(registry, "get_executors", lambda _: executors)
    report = registry.availability_report()
    assert report["docker"].available and not report["process"].available
    assert "no such call" in report["process"].detail


@pytest.mark.parametrize("detector", ["read_nvidia_gpus", "read_sysfs_gpus"])
def test_gpu_detection_logs_crash(detector: str, monkeypatch: pytest.MonkeyPatch, caplog) -> None:
    monkeypatch.setattr(gpu, detector, crash)
    gpu.list_gpu_uses()
    assert "no such call" in caplog.text
