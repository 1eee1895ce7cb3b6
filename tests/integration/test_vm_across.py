"""Virtual machines on a joined site: the disk travels there, and the console comes back."""

import json
from contextlib import closing
from pathlib import Path

import pytest
from playwright.sync_api import expect

from tests.e2e.browser import log_in, open_window, run_chromium
from tests.support import guest
from tests.support.live.exec_command import start_exec_on_terminal
from tests.support.multisite.deployments import fetch_url, get_held_resources, get_peer_id, get_placement
from tests.support.require import require
from tests.support.services import find_free_port, wait_for
from tests.support.testbed import Bed

pytestmark = pytest.mark.timeout(600)

BOOT = "cat /proc/sys/kernel/random/boot_id"


@pytest.mark.usefixtures("public_ports")
def test_example_vm_runs_on_another_site(idle: Bed, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    require("qemu")
    guest.write_bootable_disk(guest.write_guest_files(tmp_path))
    monkeypatch.setenv("SSH_KEY", guest.create_ssh_key(tmp_path))
    ssh, page = find_free_port(), find_free_port()
    file = str(guest.write_example(tmp_path, ssh, page))
    one = idle.sites[0]
    before = [get_held_resources(site) for site in idle.sites]
    one.cli("drain")
    try:
        answer = one.json("deploy", "-f", file, "--name", "far", "--wait", timeout_s=300)
        assert answer["status"] == "Running"
        peer = get_placement(one, answer["id"])["node1"]
        (there,) = (site for site in idle.sites[1:] if get_peer_id(site) == peer)
        began = guest.run_in_guest(tmp_path, there.address, ssh, BOOT)
        assert fetch_url(f"http://{there.address}:{page}/") == "hello from the guest\n"
        assert guest.read_client_output(one, "far") == "hello from the guest\n"
        idle.cli("kill", there.name)
        idle.cli("start", there.name)
        assert guest.run_in_guest(tmp_path, there.address, ssh, BOOT) == began
        assert one.cli("exec", "-T", "far", "server", "--", *BOOT.split()).stdout == began
        with one.inside.entered(), closing(start_exec_on_terminal(one, "far", "server")) as terminal:
            terminal.until("Ctrl-] to leave")
            terminal.type("echo $((40 + 2)) is the ans''wer\r")
            terminal.until("42 is the answer")
            terminal.type("\x1d")
            assert terminal.ended() == 0
        with run_chromium() as browser, open_window(browser, one) as window:
            log_in(window)
            shown = window.open(f"/deployments/{answer['id']}/terminal/node1.server/")
            expect(shown.locator("#terminal-state")).to_have_text("connected")
            shown.keyboard.type("echo in the brow''ser\n")
            shown.wait_for_function("() => window.dmsTerminal.text().includes('in the browser')")
        one.cli("stop", "far", "--yes", "--wait")
        wait_for(lambda: "powering off" in one.cli("logs", "far", "server").stdout, what="the end of the log")
        allocations = one.read("/allocations/", deployment=answer["id"])["items"]
        (server,) = (row for row in allocations if row["name"] == "server")
        assert server["exit_code"] == 0, server  # it was not killed after its time to end
    finally:
        one.cli("drain", "--off")
    wait_for(
        lambda: [get_held_resources(site) for site in idle.sites] == before,
        what="what was before",
        timeout_s=30,
    )


def test_another_site_starts_lists_and_stops_a_machine_here(idle: Bed, tmp_path: Path) -> None:
    """Each behavior comes in a signed envelope. The disk has no system, so its power is cut at once."""
    require("qemu")
    here, there = idle.sites[:2]
    (tmp_path / "disk.raw").write_bytes(b"a disk" + bytes(1 << 20))
    here.cli("vm", "image", "add", "tiny", str(tmp_path / "disk.raw"))
    here.cli("cap", "grant", there.did, "/dms/node/vm")

    def ask(verb: str, **payload: object) -> dict[str, object]:
        words = ("actor", "cmd", f"/dms/node/vm/{verb}", json.dumps(payload), "--dest", here.did)
        answer: dict[str, object] = there.json(*words)
        return answer

    params = {"image": "tiny", "stop_grace_period": "0s"}
    resources = {"cpu": {"cores": 0.5}, "ram": {"size": "300MiB"}, "disk": {"size": "64MiB"}}
    execution = {"JobID": "own", "EngineSpec": {"type": "vm", "params": params}, "Resources": resources}
    started = ask("start/custom", Execution=execution)

    def runs() -> bool:
        machines = ask("list")["VMS"]
        assert isinstance(machines, list)
        return [(one["EnsembleID"], one["Running"]) for one in machines] == [(started["EnsembleID"], True)]

    wait_for(runs, what="the machine", timeout_s=90, every_s=1)
    assert ask("stop", ExecutionID="own") == {"Error": ""}
    wait_for(lambda: not ask("list")["VMS"], what="its end", timeout_s=60, every_s=1)
    here.cli("vm", "image", "delete", "tiny")
