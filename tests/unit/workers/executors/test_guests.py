"""How a guest is started and asked: the options that its safety rests on, and an agent that answers anything."""

import json
import platform
from pathlib import Path

import pytest

from deployments.worker_interfaces import ExecCommand
from tests.support.executors.docker_requests import make_request
from workers.executors.base import ExecutorError
from workers.executors.vm.agent import AgentCommand, GuestAgent
from workers.executors.vm.firmware import UefiFirmware, search_firmware_folders
from workers.executors.vm.guest import build_qemu_command
from workers.probes.kvm import find_kvm_group

MIB = 1 << 20


def test_qemu_command_line_has_the_required_safety_options() -> None:
    params = {"image": "/files/image", "disks": [{"size": MIB}], "kernel_image": "/files/kernel"}
    asked = make_request(params=params, ram_bytes=512 * MIB, disk_bytes=256 * MIB, cpu_centicores=150)
    line = build_qemu_command(asked, kvm=False, seeded=True)
    options = dict(zip(line, line[1:], strict=False))
    assert (options["-smp"], options["-m"]) == ("2", "352")
    # Linux 6.18 panics with five levels of page tables. Translated code has to fit beside the guest's memory.
    assert options["-cpu"] == "max,la57=off"
    assert "tb-size=64" in options["-accel"]
    assert options["-sandbox"].startswith("on,") and options["-sandbox"].count("=deny") == 4
    # Where the format is left open, a guest can write another one onto its disk, which names a file of the machine.
    drives = [word for before, word in zip(line, line[1:], strict=False) if before == "-drive"]
    assert len(drives) == 3 and all("format=" in drive for drive in drives)
    accelerators = [
        word for word in build_qemu_command(asked, kvm=True, seeded=False) if word.startswith(("kvm", "tcg"))
    ]
    assert accelerators[0] == "kvm"


def test_kernel_with_the_arguments_of_firecracker_keeps_its_pci_bus_and_ends_by_a_reboot() -> None:
    params = {"kernel_image": "/files/vmlinux", "kernel_args": "console=ttyS0 reboot=k pci=off"}
    line = build_qemu_command(make_request(params=params, ram_bytes=512 * MIB), kvm=False, seeded=False)
    assert line[line.index("-append") + 1] == "console=ttyS0 reboot=k"
    assert "-no-reboot" in line


def test_the_uefi_firmware_is_the_first_whole_one_without_secure_boot(tmp_path: Path) -> None:
    assert search_firmware_folders([tmp_path, tmp_path / "none"]) is None
    (tmp_path / "10-damaged.json").write_text("[")
    for name, features in (
        ("20-secure", ["secure-boot"]),
        ("30-gone", []),
        ("40-plain", []),
        ("50-later", []),
    ):
        file = {"filename": str(tmp_path / name), "format": "raw"}
        document = {
            "interface-types": ["uefi"],
            "mapping": {"executable": file, "nvram-template": file},
            "targets": [{"architecture": platform.machine(), "machines": ["pc-q35-*"]}],
            "features": features,
        }
        (tmp_path / f"{name}.json").write_text(json.dumps(document))
        (tmp_path / name).touch()
    (tmp_path / "30-gone").unlink()
    assert search_firmware_folders([tmp_path]) == UefiFirmware(
        tmp_path / "40-plain", tmp_path / "40-plain", "raw"
    )


@pytest.mark.parametrize(
    "said",
    [b"", b"\xff\x00", b"[]", b'{"return": 7}', b'{"return": {"pid": "x"}}', b'{"error": 1}', b"[" * 100_000],
)
def test_invalid_guest_agent_response_raises_an_executor_error(tmp_path: Path, said: bytes) -> None:
    with pytest.raises(ExecutorError, match="guest agent"):
        AgentCommand(GuestAgent(lambda words: said, "vm", tmp_path), ExecCommand(argv=("ls",)))


@pytest.mark.parametrize(
    "state", [None, [], {}, {"exited": True, "exitcode": []}, {"exited": True, "out-data": "é"}]
)
def test_malformed_command_status_from_the_agent_raises_an_executor_error(
    tmp_path: Path, state: object
) -> None:
    answers = iter([{"pid": 7}, state])
    agent = GuestAgent(lambda words: json.dumps({"return": next(answers)}).encode(), "vm", tmp_path)
    command = AgentCommand(agent, ExecCommand(argv=("ls",)))
    with pytest.raises(ExecutorError, match="not understood"):
        command.read()


@pytest.mark.parametrize(
    ("state", "programs"),
    [
        ({"return": {"exited": False}}, ["sleep", "kill"]),
        ({"return": {"exited": True}}, ["sleep"]),
        ({"error": {"desc": "Invalid parameter 'pid'"}}, ["sleep"]),  # after a reboot
    ],
)
def test_guest_command_is_killed_only_while_its_pid_is_still_its_own(tmp_path: Path, state, programs) -> None:
    started = []

    def guest(words):
        request = json.loads(words[-1])
        if request["execute"] == "guest-exec-status":
            return json.dumps(state).encode()
        started.append(request["arguments"]["path"])
        return b'{"return": {"pid": 7}}'

    AgentCommand(GuestAgent(guest, "vm", tmp_path), ExecCommand(argv=("sleep", "9"))).close()
    assert started == programs


def test_kvm_group_is_none_for_an_unusable_device(tmp_path: Path) -> None:
    device = tmp_path / "kvm"
    assert find_kvm_group(device) is None
    device.touch()
    for mode in (0o600, 0o666):  # of root alone; and open to all, but not KVM
        device.chmod(mode)
        assert find_kvm_group(device) is None
