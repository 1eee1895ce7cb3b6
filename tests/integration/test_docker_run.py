"""Containers on the real engine: how they start, what they get, how they end, and what is said about it."""

import os
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace

import pytest
from docker import APIClient, DockerClient
from docker.errors import APIError

from capabilities.config.numbers import NUMBERS
from tests.integration.docker_rig import Rig, wait_for
from tests.support.engine import get_traits
from workers.docker.rules import container as spec
from workers.docker.rules.container import list_engine_volumes
from workers.executors.base import Cause, ExecutionState, ExecutorError
from workers.images.base import REFERENCE
from workers.volumes import folders


@pytest.mark.engines
@pytest.mark.ci
def test_exit_reports_its_code_cause_and_times(rig: Rig) -> None:
    for command, cause, code, words in (
        (["sh", "-c", "kill -SEGV $$"], Cause.EXIT_CODE, 139, "SIGSEGV"),
        (["sh", "-c", "exit 127"], Cause.EXIT_CODE, 127, "exit code 127"),
        (["no-such-program"], Cause.START_FAILED, 127, "exec no-such-program failed"),
    ):
        found, _ = rig.run(*command)
        assert (found.cause, found.exit_code) == (cause, code)
        assert words in found.detail
        assert found.started_at is not None and found.ended_at is not None
        assert found.started_at <= found.ended_at


@pytest.mark.parametrize("attempts", [2], ids=["kept container"])
def test_command_that_started_despite_an_error_does_not_run_again(
    rig: Rig, monkeypatch: pytest.MonkeyPatch, attempts: int
) -> None:
    start, started = APIClient.start, list[str]()

    def start_and_fail(client: APIClient, container: str) -> None:
        start(client, container)
        if client.inspect_container(container)["Config"]["Cmd"] == ["echo", "once"]:
            started.append(container)
            raise APIError("the state of the container could not be saved")

    monkeypatch.setattr(APIClient, "start", start_and_fail)
    for attempt in range(1, attempts + 1):
        ended, log = rig.run("echo", "once", attempt=attempt, params={"keep_container": attempts > 1})
        assert (ended.cause, log, len(started)) == (Cause.COMPLETED, "once\n", attempt)


@pytest.mark.ci
def test_out_of_memory_is_distinguished_from_a_kill(rig: Rig, docker_client: DockerClient) -> None:
    found, _ = rig.run("sh", "-c", "x=aaaaaaaa; while true; do x=$x$x; done", ram_bytes=16 << 20)
    assert (found.cause, found.exit_code) == (Cause.OOM_KILLED, 137)
    assert "16 MiB" in found.detail
    execution_id = rig.start("sleep", "600")
    docker_client.containers.get(spec.format_container_name(rig.node, execution_id)).kill()
    found = rig.ended(execution_id)
    assert (found.cause, found.exit_code) == (Cause.KILLED, 137)


@pytest.mark.engines
@pytest.mark.ci
def test_limits_labels_and_confinement_reach_the_kernel(rig: Rig, docker_client: DockerClient) -> None:
    request = rig.request("sleep", "600", cpu_centicores=25, ram_bytes=32 << 20, attempt=2)
    rig.docker.start(request)
    container = docker_client.containers.get(spec.format_container_name(rig.node, request.execution_id))
    config = container.attrs["HostConfig"]
    assert config["NanoCpus"] == 250_000_000
    assert config["Memory"] == config["MemorySwap"] == 32 << 20
    assert config["PidsLimit"] == NUMBERS.container_pids_max
    # Podman does not show the options of a log.
    assert get_traits(docker_client).podman or config["LogConfig"] == {
        "Type": "local",
        "Config": {"max-size": str(NUMBERS.log_max_bytes), "max-file": "5", "compress": "false"},
    }
    assert config["RestartPolicy"]["Name"] in ("", "no")
    assert container.labels == {
        "dms.node": rig.node,
        "dms.deployment": rig.deployment,
        "dms.allocation": request.allocation_id,
        "dms.execution": request.execution_id,
        "dms.attempt": "2",
        "dms.type": "task",
    } | {key: value for key, value in container.labels.items() if key == "dms.content"}
    output = container.exec_run(["grep", "-E", "NoNewPrivs|CapBnd", "/proc/self/status"]).output
    assert isinstance(output, bytes)
    status = output.decode()
    assert "NoNewPrivs:\t1" in status
    bounding = int(status.split("CapBnd:")[1].split()[0], 16)
    for bit in (13, 18, 27, 29):  # NET_RAW, SYS_CHROOT, MKNOD, AUDIT_WRITE
        assert not bounding >> bit & 1
    assert bounding >> 0 & 1  # CHOWN


def test_fork_bomb_hits_the_process_limit(rig: Rig, monkeypatch: pytest.MonkeyPatch) -> None:
    limited = replace(NUMBERS, container_pids_max=16)
    monkeypatch.setattr("workers.docker.launch.NUMBERS", limited)
    found, log = rig.run("sh", "-c", "for i in $(seq 40); do sleep 9 & done; echo survived")
    assert "fork" in log.lower()


@pytest.mark.ci
def test_environment_entrypoint_directory_user_and_hosts_are_applied(rig: Rig) -> None:
    params = {
        "entrypoint": [
            "sh",
            "-c",
            'echo "$GREETING|$(pwd)|$(id -u)|$1|$(grep -c peer.test /etc/hosts)|$(hostname)"',
        ],
        "cmd": ["zero", "two words"],
        "environment": ["GREETING=a=b c", "EMPTY="],
        "working_directory": "/tmp",
        "user": "65534",
        "restart_policy": "always",
    }
    found, log = rig.run(params=params, hosts={"peer.test": "10.1.2.3"}, dns_name="web")
    assert (found.cause, log) == (Cause.COMPLETED, "a=b c|/tmp|65534|two words|1|web\n")


@pytest.mark.ci
def test_provision_scripts_run_in_order_before_the_command(rig: Rig) -> None:
    scripts = (("b first", b"echo one > /tmp/seen"), ("a", b"#!/bin/sh\necho two >> /tmp/seen"))
    params = {"entrypoint": ["sh", "-c"], "cmd": ['cat /tmp/seen; echo "$0|$1"', "a b", "c'd"]}
    found, log = rig.run(params=params, scripts=scripts)
    assert (found.cause, log) == (Cause.COMPLETED, "one\ntwo\na b|c'd\n")
    # Shells drop variables with such a name.
    params = {"entrypoint": ["env"], "cmd": [], "environment": ["discovery.type=single 'node'", "A=b"]}
    _, log = rig.run(params=params, scripts=scripts)
    assert {"discovery.type=single 'node'", "A=b"} <= set(log.splitlines())
    found, log = rig.run("echo", "never", scripts=(("bad one", b"exit 5"), ("next", b"echo never")))
    assert (found.cause, found.exit_code) == (Cause.EXIT_CODE, 5)
    assert log == "dms: provision script bad one ended with code 5\n"


@pytest.mark.ci
def test_second_start_adopts_the_existing_container(rig: Rig) -> None:
    request = rig.request("sleep", "600")
    with ThreadPoolExecutor(4) as pool:
        found = list(pool.map(lambda _: rig.docker.start(request), range(4)))
    assert {execution.state for execution in found} == {ExecutionState.RUNNING}
    assert len(rig.docker.list_executions(rig.node)) == 1
    # Another process of the same node adopts too, and an ended execution is not started again.
    twin = Rig(rig.home)
    twin.node, twin.docker = rig.node, type(rig.docker)(rig.node, rig.home)
    assert twin.docker.start(request).state is ExecutionState.RUNNING
    rig.docker.stop(request.execution_id, 1)
    assert twin.docker.start(request).cause is Cause.STOPPED


@pytest.mark.ci
def test_disk_usage_counts_only_the_writable_layer(rig: Rig) -> None:
    mounts = folders.prepare_volume_mounts(
        [
            {"type": "local", "name": "data", "src": "data", "mount_destination": "/data"},
            {"type": "local", "name": "look", "src": "look", "mount_destination": "/look", "read_only": True},
        ],
        home=rig.home,
        owner_did="did:key:owner",
        allowances=(),
    )
    write = "dd if=/dev/zero of=/tmp/a bs=1M count=5; dd if=/dev/zero of=/data/b bs=1M count=3; touch /look/c"
    execution_id = rig.start("sh", "-c", f"({write}) 2>&1; echo done; sleep 600", mounts=mounts)
    wait_for(lambda: "done" in rig.text(execution_id), "the writing")
    assert "Read-only file system" in rig.text(execution_id)
    used = rig.docker.measure_disk_usage(execution_id)
    # What its owner's volumes hold is measured apart: it counts once for all who mount them.
    assert 5 << 20 <= used < 6 << 20
    assert (mounts[0].source / "b").stat().st_size == 3 << 20
    assert rig.docker.measure_disk_usage("no-such-execution") == 0


@pytest.mark.skipif(os.geteuid() != 0, reason="only root may measure the engine's own volumes")
def test_image_volumes_count_as_disk_usage_and_are_removed_with_the_container(
    rig: Rig, docker_client: DockerClient
) -> None:
    rig.run("true")
    repository = f"dms-test/{rig.deployment}"
    container = docker_client.containers.run(
        REFERENCE, ["sh", "-c", "mkdir /vol; dd if=/dev/zero of=/vol/found bs=1M count=8"], detach=True
    )
    container.wait()
    container.commit(repository=repository, tag="1", changes="VOLUME /vol")
    container.remove()
    try:
        # A busy engine notes the start a while after it, and tells by that what was written and what was found.
        write = "dd if=/dev/zero of=/vol/a bs=1M count=4 2>&1; echo done; sleep 600"
        write = f"until [ -e /go ]; do sleep 0.1; done; {write}"
        execution_id = rig.start(params={"image": f"{repository}:1", "cmd": ["sh", "-c", write]})
        docker_client.containers.get(spec.format_container_name(rig.node, execution_id)).exec_run(
            ["touch", "/go"]
        )
        wait_for(lambda: "done" in rig.text(execution_id), "the writing")
        # The engine has copied what the image has there: the workload has found that, and not written it.
        assert 4 << 20 <= rig.docker.measure_disk_usage(execution_id) < 5 << 20
        name = spec.format_container_name(rig.node, execution_id)
        (mount,) = list_engine_volumes(docker_client.containers.get(name).attrs)
        rig.docker.remove(execution_id)
        assert mount["Name"] not in {volume.name for volume in docker_client.volumes.list()}
    finally:
        rig.clean(docker_client)
        docker_client.images.remove(f"{repository}:1")


@pytest.mark.ci
def test_nodes_on_one_engine_do_not_see_each_other(rig: Rig, other: Rig) -> None:
    mine, theirs = rig.start("sleep", "600"), other.start("sleep", "600")
    assert [found.execution_id for found in rig.docker.list_executions(rig.node)] == [mine]
    assert [found.execution_id for found in other.docker.list_executions(other.node)] == [theirs]
    assert rig.docker.inspect(theirs).state is ExecutionState.GONE
    rig.docker.kill(theirs, Cause.KILLED, "not mine")
    rig.docker.remove(theirs)
    assert other.running(theirs)
    with pytest.raises(ExecutorError):
        rig.docker.start(other.request("true"))


@pytest.mark.ci
def test_executor_refuses_options_that_the_owner_has_not_allowed(rig: Rig) -> None:
    for params in (
        {"privileged": True},
        {"network_mode": "host"},
        {"devices": ["/dev/kmsg"]},
        {"cap_add": ["SYS_ADMIN"]},
        {"volumes": ["/var/run/docker.sock:/s"]},
        {"HostConfig": {"PidMode": "host"}},
    ):
        with pytest.raises(ExecutorError) as refusal:
            rig.docker.start(rig.request("true", params=params))
        assert refusal.value.cause is Cause.CONFINEMENT
    params = {"cap_add": ["NET_RAW"]}
    allowed = frozenset({"kernel_capabilities"})
    _, log = rig.run("grep", "CapEff", "/proc/self/status", params=params, allowances=allowed)
    assert int(log.split()[1], 16) >> 13 & 1
