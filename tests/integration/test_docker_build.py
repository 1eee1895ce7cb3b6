"""Images that a node builds from an uploaded folder, on a real engine."""

import threading
import time
from typing import Any

import pytest
from docker import DockerClient

from deployments.rules.images import BUILT
from tests.integration.docker_builds import Build
from tests.integration.docker_rig import Rig, wait_for
from tests.support.engine import is_podman
from tests.support.executors.built_images import build_and_run
from workers.docker.rules.container import BUILD_SUFFIX
from workers.executors.base import Cause, ExecutorError
from workers.images.base import REFERENCE
from workers.images.checks import find_engine_image

STEPS = """
ARG WORD=none
ENV SAID="$WORD here"
COPY . /app
WORKDIR /made
RUN echo built with $WORD >&2; ls -A /app > list; echo $SAID > said
ENTRYPOINT ["sh", "-c"]
ONBUILD RUN echo "$SAID" > /triggered
"""


@pytest.mark.engines
def test_folder_is_built_into_an_image_that_is_reused_while_unchanged(
    rig: Rig, build: Build, docker_client: DockerClient
) -> None:
    text, show = f"FROM {REFERENCE}\n{STEPS}", "cat /app/a.txt list said; env"
    request = build(text, show, build={"args": {"WORD": "one"}})
    said, wrote = build_and_run(rig, request)
    assert wrote.startswith("from the folder\nDockerfile\na.txt\none here\n")
    assert "\nSAID=one here\n" in wrote and "WORD=" not in wrote
    assert said.splitlines()[:2] == ["building team/My_App:2", f"step 1 of 8: FROM {REFERENCE}"]
    assert "built with one\n" in said
    again, _ = build_and_run(rig, build(text, show, build={"args": {"WORD": "one"}}))
    assert again == ""
    # They count as images that the site has brought, so it deletes them when nothing uses them.
    brought = [one for one in rig.docker.stock.list_images() if one.names and one.brought]
    (mine,) = [one for one in brought if one.names[0].startswith(BUILT)]
    assert mine.brought and mine.brought.owner == request.owner_did
    (name,) = mine.names
    # What the image asks for is done in an image that rests on it, with the same rights as anything else.
    resting = build(f"FROM {name}\nCOPY a.txt /", "cat /triggered /a.txt")
    if is_podman():
        with pytest.raises(ExecutorError, match="Podman cannot build on an image with ONBUILD"):
            build_and_run(rig, resting)
    else:
        said, wrote = build_and_run(rig, resting)
        assert wrote == "one here\nfrom the folder\n" and 'RUN echo "$SAID" > /triggered' in said
    for request in (
        rig.request(params={"image": name}, owner_did="did:key:other"),
        build(f"FROM {name}\n", owner_did="did:key:other"),
    ):
        with pytest.raises(ExecutorError, match="you have built no image"):
            rig.docker.start(request)


@pytest.mark.engines
def test_build_step_has_the_confinement_of_its_allocation_and_stops_at_once(
    rig: Rig, build: Build, docker_client: DockerClient
) -> None:
    stop = threading.Event()
    request = build(
        f"FROM {REFERENCE}\nRUN echo slow; sleep 100\n", ram_bytes=80 << 20, cancelled=stop.is_set
    )
    faults: list[ExecutorError] = []

    def start() -> None:
        try:
            rig.docker.start(request)
        except ExecutorError as error:
            faults.append(error)

    thread = threading.Thread(target=start)
    thread.start()

    def steps() -> list[Any]:
        found = docker_client.containers.list(filters={"network": network})
        return [one for one in found if str(one.name).endswith(BUILD_SUFFIX)]

    network = rig.docker._networks.ensure(rig.deployment)
    try:
        (container,) = wait_for(steps, "the command")
        host = container.attrs["HostConfig"]
        assert (host["Memory"], host["MemorySwap"], host["NanoCpus"]) == (80 << 20, 80 << 20, 500_000_000)
        assert (
            host["PidsLimit"]
            # Podman lists only what it drops of its own defaults, which lack NET_RAW.
            and ("SYS_CHROOT" if is_podman() else "NET_RAW") in host["CapDrop"]
            and host["SecurityOpt"] == ["no-new-privileges"]
        )
        assert container.name not in {one.name for one in rig.docker.list_external_containers(rig.node)}
        # Who reads the log now sees the command and its output.
        wait_for(lambda: rig.text(request.execution_id).endswith("sleep 100\nslow\n"), "the output")
    finally:
        began = time.monotonic()
        stop.set()
        thread.join(30)
    assert faults and faults[0].cause is Cause.STOPPED
    assert time.monotonic() - began < 20 and not steps()


@pytest.mark.ci
def test_failed_build_reports_the_reason(rig: Rig, build: Build) -> None:
    request = build(f"FROM {REFERENCE}\nRUN echo the reason; exit 3\n")
    with pytest.raises(ExecutorError, match="ended with code 3") as failed:
        rig.docker.start(request)
    assert failed.value.cause is Cause.BUILD_FAILED
    assert "the reason\n" in rig.text(request.execution_id)
    rig.docker.remove(request.execution_id)
    for text, said in (
        ("COPY --chmod=1 a b", "Dockerfile: line 2: .* the folder has no /a"),
        ("COPY none /", "none"),
        ("RUN --mount=type=secret,id=key,required true", "line 2: .* the secret key is missing"),
    ):
        with pytest.raises(ExecutorError, match=said):
            rig.docker.start(build(f"FROM {REFERENCE}\n{text}\n"))


@pytest.mark.engines
def test_built_image_keeps_its_healthcheck(rig: Rig, build: Build) -> None:
    build_and_run(rig, build(f"FROM {REFERENCE}\nHEALTHCHECK CMD true\nRUN true\n", "true"))
    (name,) = [
        name
        for one in rig.docker.stock.list_images()
        for name in one.names
        if name.startswith(BUILT) and one.brought
    ]
    found = find_engine_image(rig.docker._engine, name)
    assert found and found["Config"]["Healthcheck"]["Test"] == ["CMD-SHELL", "true"]
