"""Requests as the engine's documents, GPUs as options, ends as causes: without an engine."""

from pathlib import Path
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from deployments.ensemble.workload.model import Workload
from deployments.rules.limits import compute_oom_score
from deployments.rules.ports import PortBinding
from tests.support.executors.docker_requests import AROUND, make_request
from workers.docker.gpu import build_gpu_options
from workers.docker.rules import container, state
from workers.executors.base import Cause, ExecutionState, ExecutorError
from workers.executors.order import Mount


def test_container_config_has_the_requested_ports_mounts_and_limits() -> None:
    ports = (PortBinding(20000, 80), PortBinding(20001, 80), PortBinding(20000, 53, "udp"))
    mounts = (Mount(Path("/v/data"), "/data", True),)
    document = container.build_container_document(
        make_request(ports=ports, mounts=mounts, hosts={"db": "10.0.0.2"}), AROUND
    )
    config = document["HostConfig"]
    assert config["PortBindings"] == {
        "80/tcp": [{"HostIp": "0.0.0.0", "HostPort": "20000"}, {"HostIp": "0.0.0.0", "HostPort": "20001"}],
        "53/udp": [{"HostIp": "0.0.0.0", "HostPort": "20000"}],
    }
    assert set(document["ExposedPorts"]) == {"80/tcp", "53/udp"}
    assert config["Mounts"] == [{"Type": "bind", "Source": "/v/data", "Target": "/data", "ReadOnly": True}]
    assert config["ExtraHosts"] == ["db:10.0.0.2"]
    assert (config["NanoCpus"], config["Memory"]) == (1_500_000_000, 1 << 30)
    aliases = document["NetworkingConfig"]["EndpointsConfig"]["dms-net"]["Aliases"]
    assert aliases == ["web", "web.internal"]


@given(cpu=st.integers(0, 10_000), ram=st.integers(0, 1 << 40))
def test_every_container_gets_resource_limits_and_no_privileges(cpu: int, ram: int) -> None:
    config = container.build_container_document(make_request(cpu_centicores=cpu, ram_bytes=ram), AROUND)[
        "HostConfig"
    ]
    assert config["NanoCpus"] > 0 and config["Memory"] == config["MemorySwap"] >= container.RAM_MIN_BYTES
    assert config["PidsLimit"] == 64 and config["SecurityOpt"] == ["no-new-privileges"]
    assert not {"Privileged", "PidMode", "IpcMode", "CapAdd", "Devices"} & set(config)


def test_oom_score_grows_with_the_allowed_memory_overcommit() -> None:
    total = 8 << 30
    assert compute_oom_score(1 << 30, 1 << 30, total) == 200
    assert compute_oom_score(1 << 30, 4 << 30, total) == 875
    assert compute_oom_score(1 << 20, 4 << 30, total) == 999
    assert compute_oom_score(1 << 30, 4 << 30, 0) == 200


def test_privileged_options_require_an_allowance() -> None:
    asked = {
        "image": "app",
        "privileged": True,
        "cap_add": ["NET_RAW"],
        "network_mode": "host",
        "pid": "host",
    }
    with pytest.raises(ExecutorError) as refusal:
        container.require_confinement(make_request(params=asked))
    assert refusal.value.cause is Cause.CONFINEMENT
    for word in ("privileged", "cap_add", "network_mode", "pid"):
        assert word in refusal.value.detail
    # Even without that check nothing of it reaches the engine.
    config = container.build_container_document(make_request(params=asked), AROUND)["HostConfig"]
    assert not {"Privileged", "PidMode", "CapAdd"} & set(config) and config["NetworkMode"] == "dms-net"
    allowed = frozenset({"privileged", "kernel_capabilities", "host_namespaces"})
    document = container.build_container_document(make_request(params=asked, allowances=allowed), AROUND)
    config = document["HostConfig"]
    assert config["Privileged"] and config["CapAdd"] == ["NET_RAW"]
    assert (config["NetworkMode"], config["PidMode"]) == ("host", "host")
    assert "NetworkingConfig" not in document


@pytest.mark.parametrize(
    ("params", "image", "line"),
    [
        ({}, {"Entrypoint": ["/e"], "Cmd": ["c"]}, ["/e", "c"]),
        ({"cmd": ["x"]}, {"Entrypoint": ["/e"], "Cmd": ["c"]}, ["/e", "x"]),
        ({"entrypoint": ["/x"]}, {"Entrypoint": ["/e"], "Cmd": ["c"]}, ["/x"]),
        ({"entrypoint": ["/x"], "cmd": ["y z"]}, {}, ["/x", "y z"]),
        ({}, {"Entrypoint": None, "Cmd": None}, []),
    ],
)
def test_entrypoint_and_cmd_combine_as_in_docker(
    params: dict[str, Any], image: dict[str, Any], line: list[str]
) -> None:
    assert container.resolve_command_line(Workload.from_params(params), image) == line
    assert container.wrap_with_provisioning(line)[2:] == line


def test_a_container_without_an_image_is_refused() -> None:
    with pytest.raises(ExecutorError, match="execution.image"):
        container.build_container_document(make_request(params={}), AROUND)


def gpu(vendor: str, **fields: Any) -> dict[str, Any]:
    return {"vendor": vendor, "index": 0, "uuid": "", "pci_address": ""} | fields


def test_gpu_options_depend_on_the_vendor() -> None:
    nodes = {"0000:03:00.0": ["/dev/dri/card1", "/dev/dri/renderD129"], "": []}

    def options(*gpus: dict[str, Any]) -> dict[str, Any]:
        return build_gpu_options(gpus, list_nodes=nodes.__getitem__, list_groups=lambda paths: ["44", "107"])

    assert options() == {}
    assert options(gpu("NVIDIA", uuid="GPU-1"), gpu("NVIDIA", index=3)) == {
        "DeviceRequests": [{"Driver": "nvidia", "DeviceIDs": ["GPU-1", "3"], "Capabilities": [["gpu"]]}]
    }
    amd = options(gpu("AMD/ATI", pci_address="0000:03:00.0"))
    assert [d["PathOnHost"] for d in amd["Devices"]] == ["/dev/kfd", "/dev/dri/card1", "/dev/dri/renderD129"]
    assert amd["GroupAdd"] == ["44", "107"]
    intel = options(gpu("Intel", pci_address="0000:03:00.0"))
    assert [d["PathOnHost"] for d in intel["Devices"]] == ["/dev/dri/card1", "/dev/dri/renderD129"]
    for wrong, word in (
        ((gpu("NVIDIA"), gpu("Intel")), "several vendors"),
        ((gpu("Unknown"),), "UNKNOWN"),
        ((gpu("AMD/ATI"),), "driver"),
    ):
        with pytest.raises(ExecutorError, match=word):
            options(*wrong)


@pytest.mark.parametrize(
    ("code", "oom", "error", "cause"),
    [
        (0, False, "", Cause.COMPLETED),
        (0, True, "", Cause.COMPLETED),
        (137, True, "", Cause.OOM_KILLED),
        (137, False, "", Cause.KILLED),
        (1, True, "", Cause.EXIT_CODE),
        (143, False, "", Cause.EXIT_CODE),
        (127, False, "exec: not found", Cause.START_FAILED),
        (127, False, "", Cause.EXIT_CODE),
        (255, False, "", Cause.EXIT_CODE),
    ],
)
def test_exit_is_classified_by_code_oom_flag_and_error(
    code: int, oom: bool, error: str, cause: Cause
) -> None:
    assert state.classify_exit(code, oom=oom, error=error, memory_bytes=1)[0] is cause


def test_start_error_omits_the_prefixes_of_the_runtime_layers() -> None:
    error = (
        "failed to create task for container: failed to create shim task: "
        "OCI runtime create failed: runc create failed: unable to find user bob"
    )
    assert state.classify_exit(127, oom=False, error=error, memory_bytes=1)[1] == "unable to find user bob"


def test_inspect_result_is_parsed_into_state_and_times() -> None:
    document = {
        "State": {
            "Status": "exited",
            "ExitCode": 0,
            "StartedAt": "2026-01-02T03:04:05.123456789Z",
            "FinishedAt": "2026-01-02T03:04:05.1Z",
        },
        "NetworkSettings": {"Networks": {"a": {"IPAddress": ""}, "b": {"IPAddress": "10.0.0.9"}}},
    }
    found = state.parse_inspected_container(document)
    assert (found.state, found.priv_addr) == (ExecutionState.EXITED, "10.0.0.9")
    assert found.started_at is not None and found.started_at.microsecond == 123456
    assert found.ended_at == found.started_at  # never before the start
    assert state.parse_engine_time("0001-01-01T00:00:00Z") is None
    assert state.parse_engine_time("2026-01-02T03:04:05.5+02:00") == state.parse_engine_time(
        "2026-01-02T01:04:05.500000000Z"
    )
    assert state.parse_inspected_container({"State": {"Status": "paused"}}).state is ExecutionState.RUNNING


@pytest.mark.parametrize(
    ("code", "oom", "expected"), [(1, True, True), (1, False, False), (137, True, False)]
)
def test_own_exit_code_after_a_kill_for_memory_is_flagged(code: int, oom: bool, expected: bool) -> None:
    execution = state.parse_inspected_container(
        {"State": {"Status": "exited", "ExitCode": code, "OOMKilled": oom}}
    )
    assert execution.had_oom_kill is expected
