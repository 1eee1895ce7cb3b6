"""Files of a real container and real sandboxes, with and without the right to read them directly."""

import io
import json
import os
import tarfile
from collections.abc import Callable, Iterator
from typing import Any

import pytest

from deployments.browse.rules import SCAN
from deployments.worker_interfaces import ExecCommand, Terminal
from tests.integration.docker_rig import Rig
from tests.integration.docker_rig import rig as rig  # noqa: PLC0414 - a fixture
from tests.integration.process_site import process_bench
from tests.support.require import require
from tests.support.rotation import rotate
from tests.support.services import wait_for
from workers.browse.scanner import CHANGED, STABLE
from workers.docker import browse
from workers.docker.browse import SidecarTerminal

PREPARED = (
    "mkdir -p /tmp/out/empty; echo result > /tmp/out/a; chmod 640 /tmp/out/a; ln -s /tmp/out/a /tmp/out/way; "
    "echo yes > /tmp/ready; while :; do sleep 0.1; done"
)
Work = Callable[..., tuple[dict[str, Any], bytes]]


def worked(terminal: Terminal, data: bytes = b"") -> tuple[dict[str, Any], bytes]:
    """Return the facts and the content of finished work."""
    out = b""
    try:
        terminal.write(data)
        terminal.close_input()
        while (piece := terminal.read()) is not None:
            out += piece[1]
        terminal.wait()
    finally:
        terminal.close()
    line, _, rest = out.partition(b"\n")
    return json.loads(line), rest


@pytest.fixture(params=["docker", "beside", "bwrap"])
def work(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> Iterator[Work]:
    """Work on the files of something that runs; `beside` is the way of a site that is not root."""

    def until_ready(begin: Callable[[ExecCommand], Terminal]) -> Work:
        def run(act: str, *words: str, data: bytes = b"") -> tuple[dict[str, Any], bytes]:
            return worked(begin(ExecCommand(files=act, argv=words)), data)

        wait_for(lambda: "error" not in run("look", "/tmp/ready", "0", "0")[0], what="the files")
        return run

    if request.param == "bwrap":
        require("cgroup")
        require("bwrap")
        with process_bench("bwrap") as bench:
            name = bench.start("sh", "-c", PREPARED).execution_id
            yield until_ready(lambda command: bench.executor.open_terminal(name, command))
        return
    rig: Rig = request.getfixturevalue("rig")
    name = rig.start("sh", "-c", PREPARED)
    if request.param == "beside":
        monkeypatch.setattr(browse, "is_pid_in_container", lambda *_: False)
        first = rig.docker.open_terminal(name, ExecCommand(files="look", argv=("/", "0", "0")))
        assert isinstance(first, SidecarTerminal)
        first.close()
    yield until_ready(lambda command: rig.docker.open_terminal(name, command))


def test_files_are_listed_copied_and_changed_without_tools_in_the_container(work: Work) -> None:
    seen, _ = work("look", "/tmp/out", "0", "10")
    assert [(one["name"], one["type"]) for one in seen["entries"]] == [
        ("empty", "folder"),
        ("a", "file"),
        ("way", "link"),
    ]
    assert work("read", "/tmp/out/way", "0", "0")[1] == b"result\n"
    told, archive = work("pack", "/tmp/out")
    with tarfile.open(fileobj=io.BytesIO(archive)) as tar:
        assert {one.name: one.mode for one in tar if not one.issym()} == {
            "out": 0o755,
            "out/a": 0o640,
            "out/empty": 0o755,
        }
        assert tar.getmember("out/way").linkname == "/tmp/out/a"
    assert work("unpack", "/tmp/copy", data=archive)[0]["files"] == 2
    assert work("read", "/tmp/copy/a", "0", "0")[1] == b"result\n"
    assert work("delete", "/tmp/copy")[0]["type"] == "folder"
    assert work("look", "/tmp/copy", "0", "0")[0]["error"]["code"] == "not_found"
    # The links of /proc lead anywhere.
    assert work("look", "/proc/1/root", "0", "0")[0]["error"]["code"] == "closed"
    assert work("read", "/etc/hostname", "0", "0")[1].strip().decode() != os.uname().nodename


@pytest.mark.parametrize("is_root", rotate([True, False], 1, others=pytest.mark.soak))
def test_scan_distinguishes_a_saved_file_from_one_being_written(
    rig: Rig, monkeypatch: pytest.MonkeyPatch, is_root: bool
) -> None:
    script = "cd /tmp; echo whole >saved; exec 3>written; while :; do echo more >&3; sleep 0.1; done"
    name = rig.start("sh", "-c", script)
    if not is_root:
        monkeypatch.setattr(browse, "is_pid_in_container", lambda *_: False)

    def scan(path: str, settle_s: float) -> bytes:
        request = json.dumps({"paths": [path], "signatures": [], "settle_s": settle_s}).encode() + b"\n"
        facts, output = worked(rig.docker.open_terminal(name, ExecCommand(files=SCAN)), request)
        assert facts == {"places": [f"/{path}"]}
        return output

    assert wait_for(lambda: scan("tmp/written", 5), what="the file").endswith(CHANGED)
    # No scan waits that long, so only the lease can show that the file is complete.
    assert scan("tmp/saved", 3_600).endswith(b"whole\n" + STABLE)
