"""Probes of the real machine, and cgroup files of machines that are not here."""

import os
import socket
from ipaddress import ip_address
from pathlib import Path
from types import SimpleNamespace

import psutil
import pytest

from capabilities.rules.full_disk import record_engine_roots
from dmsweb.home import Home
from node.machines.rules.hardware import HardwareFacts, MachineUsage
from tests.support.services import find_free_port
from workers.probes import MachineProbe, cgroup, machine, ports
from workers.probes.network import detect_own_address, is_port_busy
from workers.probes.ports import describe_busy_ports, describe_port_holder, list_site_ports


def test_hardware_facts_and_usage_of_this_machine_are_plausible(tmp_path: Path) -> None:
    probe = MachineProbe(tmp_path / "not" / "yet")
    facts = HardwareFacts.parse(probe.hardware())
    used = MachineUsage.parse(probe.usage())
    assert facts.cpu_centicores > 0
    assert facts.cpu.architectures
    assert 0 < used.ram_used_bytes <= facts.ram_bytes
    assert 0 < used.disk_free_bytes <= facts.disk_bytes
    assert 0 <= used.cpu_percent <= 100
    assert HardwareFacts.parse(facts.document()) == facts
    assert MachineUsage.parse(used.document()) == used


def test_cpu_usage_is_capped_at_100_percent(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    probe, before = MachineProbe(tmp_path), psutil.cpu_times()
    after = before._replace(user=before.user + 9, iowait=before.iowait - 1)
    monkeypatch.setattr(probe, "_before", before)
    monkeypatch.setattr(psutil, "cpu_times", lambda: after)
    monkeypatch.setattr(machine, "CPU_WINDOW_S", 0.0)
    assert MachineUsage.parse(probe.usage()).cpu_percent == 100


def test_own_address_is_the_configured_one_or_a_non_loopback_interface(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    for said, host in (
        ("https://two.example.org:8443,https://x", "two.example.org"),
        ("10.0.0.2", "10.0.0.2"),
    ):
        monkeypatch.setenv("DMS_ADVERTISE", said)
        assert detect_own_address() == host
    monkeypatch.setenv("DMS_ADVERTISE", "none")
    addresses = {found.address for listed in psutil.net_if_addrs().values() for found in listed}
    found = detect_own_address()
    assert not found or (found in addresses and not ip_address(found).is_loopback)


def test_ports_in_use_are_seen_on_any_address_of_either_family() -> None:
    for family, kind, address in (
        (socket.AF_INET, socket.SOCK_STREAM, "127.0.0.1"),
        (socket.AF_INET, socket.SOCK_DGRAM, "127.0.0.1"),
        (socket.AF_INET6, socket.SOCK_STREAM, "::1"),
    ):
        with socket.socket(family, kind) as taken:
            taken.bind(
                (address, port := next(one for one in iter(find_free_port, 0) if not is_port_busy(one)))
            )
            if kind == socket.SOCK_STREAM:
                taken.listen()
            assert is_port_busy(port), (family, kind)
        assert not is_port_busy(port)


def test_a_port_in_use_is_named_with_its_process() -> None:
    with socket.create_server(("127.0.0.1", 0)) as taken:
        port = taken.getsockname()[1]
        assert describe_port_holder(port, names=True).endswith(f"({os.getpid()})")
        assert f"uses port {port}" in describe_busy_ports([port])
    assert describe_port_holder(port, names=True) == describe_busy_ports([port]) == ""


def test_site_ports_list_the_ports_that_the_site_itself_needs(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    home = Home(tmp_path)
    home.path("run").mkdir()
    home.path("run", "last.json").write_text('{"port": 8765}')
    home.path("run", "p2p.port").write_text("9010\n")
    database = {"HOST": "db.example.org", "PORT": "5432"}
    redis = "redis://:secret@127.0.0.1:6380/0"
    found = SimpleNamespace(DMS_HOME=home, REDIS_URL=redis, DATABASES={"default": database})
    monkeypatch.setattr(ports, "settings", found)
    assert set(list_site_ports()) == {8765, 9010, 6380}
    database |= {"HOST": "localhost", "PORT": "5433"}
    assert list_site_ports()[5433] == "the database of this site"


def group(root: Path, files: dict[str, str]) -> None:
    for name, text in files.items():
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_text(text)


def test_cgroup_v2_limits_are_read_from_every_ancestor(tmp_path: Path) -> None:
    root, proc = tmp_path / "cgroup", tmp_path / "proc"
    proc.write_text("0::/system/job\n")
    group(
        root,
        {
            "system/cpu.max": "150000 100000",
            "system/memory.max": "2147483648",
            "system/memory.current": "1000000000",
            "system/memory.stat": "anon 5\ninactive_file 300000000\nactive_file 100000000",
            "system/job/cpu.max": "max 100000",
            "system/job/memory.max": "max",
        },
    )
    assert cgroup.read_cpu_limit_centicores(root, proc) == 150
    assert cgroup.read_memory_limit_bytes(root, proc) == 2 << 30
    assert cgroup.read_memory_used_bytes(root, proc) == 600_000_000


def test_cgroup_v1_memory_limit_and_usage_are_read(tmp_path: Path) -> None:
    root, proc = tmp_path / "cgroup", tmp_path / "proc"
    proc.write_text("5:memory:/job\n2:cpu,cpuacct:/job\n0::/\n")
    group(
        root,
        {
            "memory/memory.limit_in_bytes": "9223372036854771712",
            "memory/job/memory.limit_in_bytes": "1073741824",
            "memory/job/memory.usage_in_bytes": "500",
            # What groups below have read from files counts in the use, and is told under names of its own.
            "memory/job/memory.stat": "inactive_file 1\ntotal_inactive_file 100\ntotal_active_file 50",
            "cpu/job/cpu.cfs_quota_us": "50000",
            "cpu/job/cpu.cfs_period_us": "100000",
        },
    )
    assert cgroup.read_memory_limit_bytes(root, proc) == 1 << 30
    assert cgroup.read_memory_used_bytes(root, proc) == 350


def test_missing_cgroup_limits_read_as_none(tmp_path: Path) -> None:
    proc = tmp_path / "proc"
    proc.write_text("0::/\n")
    assert cgroup.read_cpu_limit_centicores(tmp_path, proc) is None
    assert cgroup.read_memory_limit_bytes(tmp_path, proc) is None
    assert cgroup.read_memory_used_bytes(tmp_path, proc) is None


def test_cpu_traits_are_derived_from_sparse_cpu_info(tmp_path: Path) -> None:
    traits = machine.read_cpu_traits(tmp_path / "cpuinfo", tmp_path)
    assert traits.architectures
    assert traits.cache_bytes == 0
    (tmp_path / "cpuinfo").write_text("processor : 0\nCPU implementer : 0x41\nmodel name : Neoverse-N1\n\n")
    arm = machine.read_cpu_traits(tmp_path / "cpuinfo", tmp_path)
    assert (arm.vendors, arm.models) == (frozenset({"ARM"}), frozenset({"Neoverse-N1"}))


def test_free_disk_is_the_minimum_of_the_volume_and_container_disks(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    home, engine = tmp_path / "home", tmp_path / "engine"
    engine.mkdir()
    free = {home / "work": 9, engine: 5}
    monkeypatch.setattr(
        psutil, "disk_usage", lambda place: SimpleNamespace(total=10, used=1, free=free[Path(place)])
    )
    probe = MachineProbe(home / "work")
    record_engine_roots(home, str(engine))
    assert MachineUsage.parse(probe.usage()).disk_free_bytes == 5
    free[home / "work"] = 3
    assert MachineUsage.parse(probe.usage()).disk_free_bytes == 3
    record_engine_roots(home, "")  # the engine is on another machine now
    free[engine] = 1
    assert MachineUsage.parse(probe.usage()).disk_free_bytes == 3
