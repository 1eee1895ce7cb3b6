"""A lender sees the disk that guests use, and removes what an ended site has left."""

import secrets
import subprocess
from contextlib import closing, suppress

import docker
import pytest

from node.volume.person_keys import derive_keeper_folder
from tests.e2e.browser import log_in, open_window, run_chromium
from tests.integration.docker_registry import push, run_registry
from tests.support.live.gpu_lending import IMAGE, find_deployment
from tests.support.require import require
from tests.support.services import wait_for
from tests.support.site import running_site

pytestmark = pytest.mark.timeout(900)
MB = 1_000_000
SMALL = ("--yes", "--cpu", "0.1")


@pytest.fixture
def engine():
    require("docker")
    with closing(docker.from_env()) as client:
        yield client


@pytest.fixture
def guest_image(engine, tmp_path):
    """An image of 3 MB that only a registry has. Its command cannot start."""
    with run_registry(tmp_path / "registry") as source:
        name = f"{source.host}/guest-{secrets.token_hex(4)}:1"
        push(engine, name, size=3 * MB)
        yield name
        with suppress(docker.errors.ImageNotFound):
            engine.images.remove(name, force=True)


def run_training(site, name, folder, *, megabytes, exit_code):
    """Run a job that leaves an upload, a volume, results and a log."""
    folder.mkdir()
    (folder / "input").write_bytes(secrets.token_bytes(megabytes * MB))
    script = (
        f"mkdir -p /out; head -c {2 * megabytes * MB} /dev/urandom > /out/model; "
        f"head -c {3 * megabytes * MB} /dev/urandom > /data/cache; seq 20000; exit {exit_code}"
    )
    options = (
        "--name",
        name,
        "--results",
        f"/out:{folder}-out",
        "-v",
        "cache:/data",
        "--upload",
        str(folder),
    )
    done = site.cli("run", *SMALL, *options, IMAGE, "sh", "-c", script, check=False)
    assert done.returncode == exit_code, done.stderr


def list_site_folders(lender, did, deployment_ids):
    work = lender.home / "work"
    folders = [work / "deployments" / deployment_id for deployment_id in deployment_ids]
    return [*filter(lambda path: path.exists(), folders), *work.glob(f"volumes/{derive_keeper_folder(did)}*")]


def measure_with_du(folders):
    output = subprocess.run(["du", "-scB1", *folders], capture_output=True, text=True, check=True).stdout
    return int(output.splitlines()[-1].split()[0])


def read_disks(lender):
    return {disk["DID"]: disk for disk in lender.json("lending")["Disk"]}


def list_files(folders):
    return {path: path.stat().st_size for folder in folders for path in folder.rglob("*") if path.is_file()}


def test_lender_sees_and_removes_what_a_site_has_left(engine, guest_image, tmp_path):
    environment = {"DMS_GUEST_REGISTRIES": guest_image.partition("/")[0]}
    with running_site(environment) as lender, running_site() as leaving, running_site() as staying:
        lender.cli("machines", "onboard")
        for guest in (leaving, staying):
            guest.cli("join", lender.json("invite", "--pool")["Link"], "--yes")
        did, staying_did = leaving.document["did"], staying.document["did"]
        run_training(leaving, "failed", tmp_path / "a", megabytes=4, exit_code=3)
        run_training(staying, "neighbour", tmp_path / "b", megabytes=1, exit_code=0)
        run_training(lender, "own", tmp_path / "c", megabytes=1, exit_code=0)
        leaving.cli("run", *SMALL, "--name", "broken", guest_image, check=False)
        ids = [find_deployment(lender, name)["id"] for name in ("failed", "broken")]
        assert "end the agreement first" in lender.cli("lending", "clean", did, check=False).stderr
        lender.cli("machines", "peers", "end", did, "--yes")

        folders = list_site_folders(lender, did, ids)
        real_bytes = measure_with_du(folders) + engine.images.get(guest_image).attrs["Size"]
        wait_for(
            lambda: read_disks(lender)[did]["TotalBytes"] == pytest.approx(real_bytes, rel=0.05),
            what=f"a figure within 5 % of {real_bytes}",
            timeout_s=30,
            every_s=2,
        )
        disks = read_disks(lender)
        assert disks.keys() == {did, staying_did}
        assert all(disks[did][f"{kind}Bytes"] for kind in ("Results", "Logs", "Uploads", "Volumes", "Images"))
        in_ledger = lender.json("machines", "resources")["guest_results"]["disk_bytes"]
        assert in_ledger == sum(disk["ResultsBytes"] + disk["LogsBytes"] for disk in disks.values())

        others = [
            *list_site_folders(lender, staying_did, [find_deployment(lender, "neighbour")["id"]]),
            lender.home / "work" / "deployments" / find_deployment(lender, "own")["id"],
            *(path for path in (lender.home / "work" / "volumes").iterdir() if path not in folders),
        ]
        files_of_others = list_files(others)
        preview = lender.cli("lending", "clean", did, "--dry-run").stdout
        assert all(name in preview for name in ("broken, failed", "volumes: cache", guest_image))
        with run_chromium() as browser, open_window(browser, lender) as owner:
            log_in(owner)
            page = owner.open("/lending/")
            page.get_by_role("link", name="Clean up after").click()
            page.get_by_text(guest_image).wait_for()
            page.get_by_role("button", name="Remove it all").click()
            page.get_by_text("are being removed").wait_for()

        wait_for(lambda: did not in read_disks(lender), what="the clean-up", timeout_s=40, every_s=2)
        assert list_site_folders(lender, did, ids) == []
        assert not engine.images.list(guest_image)
        for deployment_id in ids:
            assert not engine.containers.list(all=True, filters={"label": f"dms.deployment={deployment_id}"})
        assert list_files(others) == files_of_others
        assert read_disks(lender)[staying_did]["ResultsBytes"] == disks[staying_did]["ResultsBytes"]
