"""Docker 28 with BuildKit is the judge: each Dockerfile gives the same files and the same settings here."""

import hashlib
import io
import os
import subprocess
import tarfile
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from docker import APIClient, DockerClient

from tests.integration.docker_builds import Build
from tests.integration.docker_rig import Rig
from tests.launcher.newer.running import NewerEngine, newer_engine
from tests.support.require import require
from tests.support.rotation import rotate
from workers.images import base
from workers.images.access import OWNER

CASES = sorted((Path(__file__).parent / "dockerfiles").glob("*.Dockerfile"))
TOKEN = "it's a $ecret of two words"
ARGUMENTS = {"GIVEN": "by the build", "http_proxy": "http://127.0.0.1:9"}
WITH_VOLUME = "with-volume"
SETTINGS = (
    *("Env", "Cmd", "Entrypoint", "User", "WorkingDir", "Labels", "ExposedPorts", "Volumes", "StopSignal"),
    *("Healthcheck", "Shell", "OnBuild"),
)
# BuildKit's own commands leave these folders behind. Every container has them anyway.
OF_CONTAINERS = ("proc", "sys", "dev")


@pytest.fixture(scope="module")
def judge() -> Iterator[NewerEngine]:
    with newer_engine(require("docker_28")) as engine:
        yield engine


def packed(files: dict[str, bytes], mode: str = "w") -> bytes:
    buffer = io.BytesIO()
    with tarfile.open(fileobj=buffer, mode=mode) as archive:  # type: ignore[call-overload]
        for name, data in files.items():
            entry = tarfile.TarInfo(name)
            entry.size, entry.uid = len(data), 11
            archive.addfile(entry, io.BytesIO(data))
    return buffer.getvalue()


def fill(top: Path) -> None:
    for name in ("app/run.sh", "app/deep/x.txt", "app/deep/y.txt", "root/etc/available/site"):
        (top / name).parent.mkdir(parents=True, exist_ok=True)
        (top / name).write_text(name)
    (top / "app/run.sh").chmod(0o700)
    (top / "app/deep").chmod(0o750)
    (top / "app/near").symlink_to("run.sh")
    (top / "packed.tar.gz").write_bytes(packed({"inside": b"packed"}, "w:gz"))


def add_links(top: Path) -> None:
    (top / "root/etc/enabled").mkdir()
    for name, to in {
        "site": "/etc/available/site",
        "inside": "/a.txt",
        "up": "../../../../etc/passwd",
    }.items():
        (top / "root/etc/enabled" / name).symlink_to(to)


def facts(client: APIClient, image: str) -> dict[str, Any]:
    """Return the settings of an image, and its files as a container has them."""
    config = client.inspect_image(image)["Config"]
    config["Labels"] = {key: text for key, text in (config.get("Labels") or {}).items() if key != OWNER}
    config["WorkingDir"] = config.get("WorkingDir") or "/"
    found: dict[str, Any] = {key: config.get(key) or None for key in SETTINGS}
    container = client.create_container(image, entrypoint=["-"], network_disabled=True)
    try:
        exported = b"".join(client.export(container))
    finally:
        client.remove_container(container, v=True)
    with tarfile.open(fileobj=io.BytesIO(exported)) as archive:
        for entry in archive:
            if entry.name.split("/")[0] not in OF_CONTAINERS:
                file = archive.extractfile(entry) if entry.isreg() else None
                data = file.read() if file else b""
                content = data if len(data) < 500 else hashlib.sha256(data).hexdigest()
                found[f"/{entry.name}"] = (
                    entry.type,
                    oct(entry.mode & 0o7777),
                    entry.uid,
                    entry.gid,
                    entry.linkname,
                    content,
                )
    return found


@pytest.mark.parametrize("case", rotate(CASES, 1, others=pytest.mark.soak), ids=lambda case: case.stem)
def test_built_image_matches_the_one_from_buildkit(
    case: Path, judge: NewerEngine, rig: Rig, build: Build, docker_client: DockerClient, tmp_path: Path
) -> None:
    text, theirs, ours = case.read_text(), APIClient(base_url=judge.address), docker_client.api
    fill(build.top)
    if "root/" in text:
        add_links(build.top)
    for client in (theirs, ours):
        base.ensure_base_image(client, timeout_s=60)
    with_volume = f"dms-test/volume-{rig.deployment}:1"
    if WITH_VOLUME in text:
        text = text.replace(WITH_VOLUME, with_volume)
        for client in (theirs, ours):
            with_data(client, with_volume)
    try:
        secrets = [{"id": "token", "content": TOKEN}]
        request = build(text, build={"args": ARGUMENTS, "secrets": secrets})
        try:
            rig.docker.prepare(request)
        finally:
            print(rig.text(request.execution_id))
        here = facts(ours, build.image_of(request))
    finally:
        if with_volume in text:
            ours.remove_image(with_volume, force=True)
    done = subprocess.run(
        [
            require("buildx"),
            "build",
            "--tag",
            case.stem,
            "--secret",
            "id=token,env=TOKEN",
            "--progress",
            "plain",
        ]
        + [f"--build-arg={name}={value}" for name, value in ARGUMENTS.items()]
        + [str(build.top)],
        env=os.environ | judge.environment | {"TOKEN": TOKEN, "BUILDX_CONFIG": str(tmp_path / "buildx")},
        capture_output=True,
        text=True,
        timeout=120,
    )
    assert done.returncode == 0, done.stderr
    there = facts(theirs, case.stem)
    differing = [key for key in sorted(there | here) if there.get(key) != here.get(key)]
    assert not differing, "\n".join(
        f"{key}: {there.get(key)} with BuildKit, {here.get(key)} here" for key in differing
    )


def with_data(client: APIClient, name: str) -> None:
    """Make an image that declares a volume and has files in it."""
    text = f"FROM {base.REFERENCE}\nADD data.tar /\nVOLUME /data\n"
    data = packed(dict.fromkeys(("data/same", "data/changed", "data/gone/file"), b"old\n"))
    context = io.BytesIO(packed({"Dockerfile": text.encode(), "data.tar": data}))
    said = list(client.build(fileobj=context, custom_context=True, tag=name, decode=True, rm=True))
    assert not any("error" in line for line in said), said
