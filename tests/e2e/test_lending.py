"""A lender keeps a guest's caches, takes its machine back, and removes what the guest has left."""

import secrets
import subprocess
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from dataclasses import dataclass, replace
from pathlib import Path

import docker
import pytest

from node.volumes.person_keys import derive_keeper_folder
from tests.e2e.browser import Visitor, log_in, open_window, run_chromium
from tests.integration.docker_registry import push, run_registry
from tests.support.engine import connect_to_engine
from tests.support.live.gpu_lending import IMAGE, find_deployment
from tests.support.services import wait_for
from tests.support.site import Site, running_site

pytestmark = pytest.mark.timeout(600)
MB = 1_000_000
SMALL = ("--yes", "--cpu", "0.5")
DOWNLOAD_MODEL = (
    'if [ -e "$HF_HUB_CACHE/model" ]; then echo cached; else echo downloads; '
    f'mkdir -p "$HF_HUB_CACHE" && head -c {3 * MB} /dev/urandom > "$HF_HUB_CACHE/model"; fi'
)


@dataclass(frozen=True)
class Pool:
    """A guest's site and its lender."""

    guest: Site
    lender: Site


@pytest.fixture(scope="module")
def engine() -> Iterator[docker.DockerClient]:
    with closing(connect_to_engine()) as client:
        yield client


@pytest.fixture(scope="module")
def guest_image(engine: docker.DockerClient, tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    """An image of 3 MB that only a registry has. Its command cannot start."""
    with run_registry(tmp_path_factory.mktemp("registry")) as source:
        name = f"{source.host}/guest-{secrets.token_hex(4)}:1"
        push(engine, name, size=3 * MB)
        yield name
        with suppress(docker.errors.ImageNotFound):
            engine.images.remove(name, force=True)


@pytest.fixture(scope="module")
def pool(guest_image: str) -> Iterator[Pool]:
    settings = {"DMS_DISK_CHECK_S": "1", "DMS_GUEST_REGISTRIES": guest_image.partition("/")[0]}
    with (
        running_site(settings | {"DMS_P2P": "off"}, start=False, migrated=True) as lender,
        running_site({"DMS_P2P": "off"}, start=False, migrated=True) as guest,
    ):
        with ThreadPoolExecutor(2) as threads:
            list(threads.map(Site.up, (lender, guest)))
        lender.cli("machines", "onboard")
        guest.cli("join", lender.json("invite", "--pool")["Link"], "--yes")
        yield Pool(guest, lender)


@pytest.fixture(scope="module")
def owner(pool: Pool) -> Iterator[Visitor]:
    """The lender's dashboard."""
    with run_chromium() as browser, open_window(browser, pool.lender) as window:
        log_in(window)
        yield window


def download_model(site: Site) -> str:
    return site.cli("run", *SMALL, IMAGE, "sh", "-c", DOWNLOAD_MODEL).stdout.strip()


def read_disks(lender: Site) -> dict[str, dict]:
    return {disk["DID"]: disk for disk in lender.ask("/dms/node/onboarding/lending/status")["Disk"]}


def wait_for_cached_megabytes(lender: Site, megabytes: int) -> None:
    wait_for(
        lambda: sum(disk["CachesBytes"] for disk in read_disks(lender).values()) // MB == megabytes,
        what=f"{megabytes} MB of caches",
        timeout_s=30,
    )


def run_training(site: Site, name: str, folder: Path, *, exit_code: int) -> None:
    """Run a job that leaves an upload, a volume, results and a log."""
    folder.mkdir()
    (folder / "input").write_bytes(secrets.token_bytes(4 * MB))
    script = (
        f"mkdir -p /out; head -c {8 * MB} /dev/urandom > /out/model; "
        f"head -c {12 * MB} /dev/urandom > /data/cache; seq 20000; exit {exit_code}"
    )
    files = ("--results", f"/out:{folder}-out", "-v", "cache:/data", "--upload", str(folder))
    done = site.cli("run", *SMALL, "--name", name, *files, IMAGE, "sh", "-c", script, check=False)
    assert done.returncode == exit_code, done.stderr


def list_guest_folders(lender: Site, did: str, deployment_ids: list[str]) -> list[Path]:
    work = lender.home / "work"
    folders = [work / "deployments" / deployment_id for deployment_id in deployment_ids]
    return [*filter(Path.exists, folders), *work.glob(f"volumes/{derive_keeper_folder(did)}*")]


def measure_with_du(folders: list[Path]) -> int:
    output = subprocess.run(["du", "-scB1", *folders], capture_output=True, text=True, check=True).stdout
    return int(output.splitlines()[-1].split()[0])


def list_files(folders: list[Path]) -> dict[Path, int]:
    return {path: path.stat().st_size for folder in folders for path in folder.rglob("*") if path.is_file()}


def test_people_have_separate_caches_which_they_and_the_lender_clear(pool: Pool, owner: Visitor) -> None:
    ann, lender = pool.guest, pool.lender
    ann.cli("people", "add", "bob", "--role", "deployer")
    login = {"DMS_URL": ann.url, "DMS_TOKEN": ann.json("people", "token", "bob")["token"]}
    bob = replace(ann, environment={**ann.environment, **login})
    bob.cli("costs", "accept-site", lender.document["did"])

    assert [download_model(person) for person in (ann, bob)] == ["downloads", "downloads"]
    wait_for_cached_megabytes(lender, 6)

    node = lender.ask("/dms/node/volume/list")["Volumes"][0]["Peer"]  # both have the same host name
    assert "is deleted" in bob.cli("volumes", "delete", ".job-cache", "--node", node).stdout
    assert [download_model(person) for person in (ann, bob)] == ["cached", "downloads"]
    wait_for_cached_megabytes(lender, 6)

    owner.open("/lending/").get_by_role("button", name="Clear caches").click()
    owner.page.get_by_text("Cleared 5.").wait_for()
    owner.page.goto("about:blank")
    wait_for(lambda: not list(lender.home.glob("work/volumes/*/*/0")), what="the removal", timeout_s=30)


def test_workspace_waits_with_its_files_while_the_owner_takes_the_machine_back(
    pool: Pool, owner: Visitor
) -> None:
    guest, script = pool.guest, "echo start >> /starts; trap 'exit 143' TERM; sleep 600 & wait"

    def wait_for_starts(count: int) -> None:
        wait_for(
            lambda: (
                find_deployment(guest, "lab")["reason"] == ""
                and guest.cli("exec", "lab", "--", "cat", "/starts", check=False).stdout == "start\n" * count
            ),
            what=f"start {count}",
            timeout_s=120,
        )

    guest.cli("run", *SMALL, "--name", "lab", "--sleep-after", "1h", IMAGE, "sh", "-c", script)
    wait_for_starts(1)

    owner.open("/").get_by_role("button", name="Take my machine back").click()
    wait_for(lambda: "has taken it back" in find_deployment(guest, "lab")["reason"], what="the pause")
    assert "Paused and sleeping guests" in owner.open("/lending/").inner_text("main")
    owner.open("/").get_by_role("button", name="Resume lending").click()

    wait_for_starts(2)
    owner.page.goto("about:blank")
    guest.cli("delete", "lab", "--stop")


def test_lender_sees_and_removes_what_an_ended_site_has_left(
    pool: Pool, owner: Visitor, engine: docker.DockerClient, guest_image: str, tmp_path: Path
) -> None:
    lender, did = pool.lender, pool.guest.document["did"]
    run_training(pool.guest, "failed", tmp_path / "guest", exit_code=3)
    pool.guest.cli("run", *SMALL, "--name", "broken", guest_image, check=False)
    ids = [row["id"] for row in lender.read("/deployments/", limit=100)["items"]]
    run_training(lender, "own", tmp_path / "own", exit_code=0)
    assert "end the agreement first" in lender.cli("lending", "clean", did, check=False).stderr
    lender.cli("machines", "peers", "end", did, "--yes")

    def is_figure_right() -> bool:
        real_bytes = measure_with_du(list_guest_folders(lender, did, ids)) + image_bytes
        return read_disks(lender)[did]["TotalBytes"] == pytest.approx(real_bytes, rel=0.05)

    image_bytes = engine.images.get(guest_image).attrs["Size"]
    wait_for(is_figure_right, what="a figure within 5 % of du's", timeout_s=30, every_s=1)
    (disk,) = read_disks(lender).values()
    assert all(disk[f"{kind}Bytes"] for kind in ("Results", "Logs", "Uploads", "Volumes", "Images"))
    in_ledger = lender.json("machines", "resources")["guest_results"]["disk_bytes"]
    assert in_ledger == disk["ResultsBytes"] + disk["LogsBytes"]

    own_folders = [
        lender.home / "work/deployments" / find_deployment(lender, "own")["id"],
        *set((lender.home / "work/volumes").iterdir()).difference(list_guest_folders(lender, did, ids)),
    ]
    own_files = list_files(own_folders)
    preview = lender.cli("lending", "clean", did, "--dry-run").stdout
    assert all(name in preview for name in ("broken", "volumes: cache", guest_image)), preview
    page = owner.open("/lending/")
    page.get_by_role("link", name="Clean up after").click()
    page.get_by_text(guest_image).wait_for()
    page.get_by_role("button", name="Remove it all").click()
    page.get_by_text("are being removed").wait_for()

    wait_for(lambda: did not in read_disks(lender), what="the clean-up", timeout_s=40, every_s=1)
    assert list_guest_folders(lender, did, ids) == []
    assert not engine.images.list(guest_image)
    for deployment_id in ids:
        assert not engine.containers.list(all=True, filters={"label": f"dms.deployment={deployment_id}"})
    assert list_files(own_folders) == own_files
