"""Virtual machines on a running site: the example from its image to the power button, and single ones."""

from __future__ import annotations

import hashlib
import os
import signal
from collections.abc import Iterator
from contextlib import closing, contextmanager
from functools import partial
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from threading import Thread

import httpx
import pytest
from playwright.sync_api import Browser, expect

from tests.e2e.browser import log_in, open_window
from tests.support import guest
from tests.support.engine import connect_to_engine
from tests.support.live.exec_command import start_exec_on_terminal
from tests.support.live.operations import list_containers, wait_for_status
from tests.support.require import require
from tests.support.services import find_free_port, wait_for
from tests.support.site import Site


@contextmanager
def web(folder: Path) -> Iterator[str]:
    """Serve the files of a folder, and give the address."""
    with ThreadingHTTPServer(("127.0.0.1", 0), partial(SimpleHTTPRequestHandler, directory=folder)) as server:
        thread = Thread(target=server.serve_forever)
        thread.start()
        yield f"http://127.0.0.1:{server.server_port}"
        server.shutdown()
        thread.join()


def test_vm_example_boots_serves_and_shuts_down_by_power_button(
    site: Site, browser: Browser, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    require("qemu")
    guest.write_bootable_disk(guest.write_guest_files(tmp_path))
    monkeypatch.setenv("SSH_KEY", guest.create_ssh_key(tmp_path))
    ssh, page = find_free_port(), find_free_port()
    before = site.ask("/dms/node/resources/allocated")
    file = str(guest.write_example(tmp_path, ssh, page))
    answer = site.json("deploy", "-f", file, "--wait", "--name", "guest", timeout_s=240)
    assert answer["status"] == "Running", answer
    deployment = str(answer["id"])

    def booted() -> str:
        return guest.run_in_guest(tmp_path, "127.0.0.1", ssh, "cat /proc/sys/kernel/random/boot_id")

    assert guest.read_client_output(site, "guest") == "hello from the guest\n"
    address = f"http://127.0.0.1:{page}/"
    assert httpx.get(address, trust_env=False, timeout=30).text == "hello from the guest\n"
    began = booted()

    emulators = list_containers(deployment)
    for process in site.processes:  # the supervisor is the first, and takes the others along
        try:
            os.kill(int(process["pid"]), signal.SIGKILL)
        except ProcessLookupError:
            continue
    assert booted() == began
    site.up()
    wait_for_status(site, deployment, "Running")
    assert list_containers(deployment) == emulators
    assert booted() == began

    assert site.cli("exec", "-T", "guest", "server", "--", "uname").stdout == "Linux\n"
    with closing(start_exec_on_terminal(site, "guest", "server")) as terminal:
        terminal.until("Ctrl-] to leave")
        terminal.type("echo $((40 + 2)) is the ans''wer\r")
        terminal.until("42 is the answer")
        terminal.type("\x1d")
        assert terminal.ended() == 0
    with open_window(browser, site) as window:
        log_in(window)
        shown = window.open(f"/deployments/{deployment}/terminal/node1.server/")
        expect(shown.locator("#terminal-state")).to_have_text("connected")
        shown.keyboard.type("echo in the brow''ser\n")
        shown.wait_for_function("() => window.dmsTerminal.text().includes('in the browser')")

    site.cli("stop", "guest", "--yes", "--wait")
    wait_for(lambda: "powering off" in site.cli("logs", "guest", "server").stdout, what="the end of the log")
    (server,) = (
        row for row in site.read("/allocations/", deployment=deployment)["items"] if row["name"] == "server"
    )
    assert server["exit_code"] == 0, server  # it was not killed after its time to end
    assert site.ask("/dms/node/resources/allocated") == before


def test_vm_is_started_and_stopped_without_an_ensemble(site: Site, tmp_path: Path) -> None:
    """The disk has no system: what counts is that the machine has it."""
    require("qemu")
    disk = tmp_path / "disk.raw"
    disk.write_bytes(b"a disk" + bytes(1 << 20))
    (tmp_path / "key.pub").write_text("ssh-ed25519 AAAAC3 somebody\n")
    checksum = f"sha256:{hashlib.sha256(disk.read_bytes()).hexdigest()}"
    with web(tmp_path) as address:
        site.cli("vm", "image", "add", "tiny", f"{address}/disk.raw", "--checksum", checksum)
    (image,) = site.ask("/dms/node/vm/image/list")["Images"]
    assert (image["State"], image["SizeBytes"]) == ("here", disk.stat().st_size)
    options = ["--cpu", "0.5", "--ram", "300MiB", "--disk", "64MiB", "--ssh-key", str(tmp_path / "key.pub")]
    said = site.cli("vm", "start", "tiny", "--name", "own", *options)
    site.cli("vm", "image", "delete", "tiny")  # the guest keeps it
    (listed,) = site.ask("/dms/node/vm/list")["VMS"]
    assert f"its port 22 is port {listed['Ports'][0]['public']} of" in said.stdout
    row = site.read(f"/allocations/{listed['AllocationID']}/")
    assert row["status"] == "running"
    assert "own" in site.cli("vm", "list").stdout
    assert "own shuts down" in site.cli("vm", "stop", "own", "--yes").stdout
    engine = connect_to_engine()
    for container in list_containers(row["deployment_id"]):
        engine.containers.get(container).kill()  # without a system, nobody hears the power button
    engine.close()
    wait_for_status(site, row["deployment_id"], "Completed")
    assert "this site has no image unknown" in site.cli("vm", "start", "unknown", check=False).stderr
