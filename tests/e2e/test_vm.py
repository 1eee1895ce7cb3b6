"""A single virtual machine on a running site, from the download of its image to its end."""

import hashlib
import subprocess
from collections.abc import Iterator
from contextlib import closing, contextmanager
from functools import partial
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from threading import Thread

from tests.support.engine import connect_to_engine
from tests.support.live.operations import list_containers, wait_for_status
from tests.support.require import require
from tests.support.services import wait_for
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
    assert "own shuts down" in site.cli("vm", "stop", "own").stdout
    engine = connect_to_engine()
    for container in list_containers(row["deployment_id"]):
        engine.containers.get(container).kill()  # without a system, nobody hears the power button
    engine.close()
    wait_for_status(site, row["deployment_id"], "Completed")
    assert "this site has no image unknown" in site.cli("vm", "start", "unknown", check=False).stderr


def test_vm_keeps_its_disk_at_a_stop_and_another_image_gets_a_new_one(site: Site, tmp_path: Path) -> None:
    require("qemu")

    def start(image: str) -> str:
        (tmp_path / image).write_bytes(image.encode().ljust(1 << 20, b"\0"))
        options = ["--name", "kept", "--cpu", "0.5", "--ram", "300MiB", "--disk", "64MiB"]
        return str(site.json("vm", "start", str(tmp_path / image), *options)["EnsembleID"])

    def stop_and_read_disk(deployment: str, *, written: str = "") -> str:
        """The disk has no system, so the test does the guest's writing."""
        with closing(connect_to_engine()) as engine:
            ((container, folder),) = (
                (container, mount["Source"])
                for container in map(engine.containers.get, list_containers(deployment))
                for mount in container.attrs["Mounts"]
                if mount["Destination"] == "/guest"
            )
            wait_for(lambda: Path(folder, "agent.out").exists(), what="the disks")
            site.cli("vm", "stop", "kept")
            container.kill()
        wait_for_status(site, deployment, "Completed")
        disk, raw = Path(folder, "disk.qcow2"), tmp_path / "read.raw"
        subprocess.run(["qemu-img", "convert", "-O", "raw", disk, raw], check=True)
        if written:
            subprocess.run(["qemu-io", "-c", f"write -P {ord(written)} 0 1", disk], check=True)
        return raw.read_bytes()[:16].rstrip(b"\0").decode()

    first = start("first")
    assert stop_and_read_disk(first, written="F") == "first"
    site.cli("start", first)
    wait_for_status(site, first, "Running")
    assert stop_and_read_disk(first) == "First"
    assert stop_and_read_disk(start("second")) == "second"
