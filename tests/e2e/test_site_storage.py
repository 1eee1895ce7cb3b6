"""A running site moves to a storage. Then it needs neither the files in its home, nor the node that ran its work."""

import json
import os
import re
import shutil
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from tests.support.backups import S3_KEYS, serve_s3_bucket
from tests.support.live.operations import IMAGE, get_node_worker, kill_process, onboard_when_free
from tests.support.live.storage_task import WAIT_S, run_printing_task
from tests.support.require import require
from tests.support.services import wait_for
from tests.support.site import Site, running_site
from tests.support.workers import run_machines

pytestmark = pytest.mark.timeout(900)
STATUS = "/dms/storage/status"
QUICK = S3_KEYS | {"DMS_REMOTE_LOGS_LOOK_S": "2"}


def results(site: Site, name: str, target: Path) -> str:
    site.cli("cp", f"{name}:/tmp/out/copy", str(target))
    return target.read_text()


def files_in(folder: Path, word: str = "") -> list[str]:
    """Return the files below a folder whose paths have a word. Unlike `glob`, it bears a deletion meanwhile."""
    paths = (f"{above}/{name}" for above, _, names in os.walk(folder) for name in names)
    return [path for path in paths if word in path]


def restart_empty(site: Site) -> None:
    """Leave the home as that of a host that has never led."""
    site.cli("down")
    for folder in (
        *site.home.glob("work/volumes/*"),
        site.home / "work/deployments",
        site.home / "templates",
    ):
        shutil.rmtree(folder, ignore_errors=True)
    site.up()


def test_a_site_moves_to_s3_through_a_kill_and_back_into_an_empty_home(tmp_path: Path) -> None:
    require("docker")
    (tmp_path / "pages").mkdir()
    (tmp_path / "pages" / "index").write_text("uploaded\n")
    (tmp_path / "pages" / "large").write_bytes(os.urandom(24 << 20))
    (tmp_path / "scans").mkdir()
    (tmp_path / "scans" / "first").write_text("published\n")
    with serve_s3_bucket(tmp_path / "s3") as address, running_site(QUICK) as site:
        onboard_when_free(site)
        assert site.json("site", "storage")["Kind"] == "home"
        assert "uploaded" in run_printing_task(
            site, tmp_path, "old", "/in/index", '{path: /in, bundle: "${folder:pages}"}'
        )
        (bundle,) = set(re.findall(r'"bundle": "(\w+)"', json.dumps(site.json("show", "old"))))
        site.cli("volumes", "create", "scans")
        site.cli("volumes", "sync", str(tmp_path / "scans"), "scans")
        site.cli("volumes", "publish", "scans", "--wait")
        (site.home / "templates").mkdir(exist_ok=True)
        (site.home / "templates" / "diary.yaml").write_text(f"services:\n  diary:\n    image: {IMAGE}\n")

        moved, confirmed = threading.Event(), list[str]()

        def keep_uploading() -> None:
            for number in range(200):
                confirmed.extend(site.ask("/dms/node/deployment/files/add", Parts=[f"{number:04}"])["Parts"])
                if moved.wait(0.1):
                    return

        site.cli("site", "storage", address, "--detach")
        with ThreadPoolExecutor(1) as pool:
            uploading = pool.submit(keep_uploading)
            kill_process(site, get_node_worker(site))
            wait_for(lambda: not site.ask(STATUS)["Moving"], timeout_s=WAIT_S, what="the move", every_s=0.5)
            moved.set()
            uploading.result()
        assert address in site.json("backup", str(tmp_path / "site.dmsbackup"))["left_out"][0]["what"]
        with running_site(start=False) as restored:
            lacking = restored.json("restore", str(tmp_path / "site.dmsbackup"), timeout_s=WAIT_S)["left_out"]
        # The restore has found the dataset and all other files there, or it would name them first.
        assert lacking[0]["what"].startswith("the uploads, datasets")

        restart_empty(site)
        assert site.ask("/dms/node/deployment/files/missing", Parts=confirmed)["Missing"] == []
        assert "uploaded" in site.cli("logs", "old").stdout
        assert results(site, "old", tmp_path / "first") == "uploaded\n"
        assert "diary" in site.cli("template", "show").stdout
        both = f"{{path: /in, bundle: {bundle!r}}}, {{path: /data, dataset: scans}}"
        assert "published" in run_printing_task(site, tmp_path, "new", "/in/index /data/first", both)

        bucket = tmp_path / "s3" / "data" / "backups"
        assert files_in(bucket, "/datasets/")
        site.cli("delete", "old")
        site.cli("volumes", "withdraw", "scans")
        wait_for(
            lambda: not files_in(bucket, "/datasets/"),
            timeout_s=WAIT_S,
            what="the deletion of the dataset",
        )

        restart_empty(site)
        assert site.json("site", "storage", "home", timeout_s=WAIT_S)["Moving"] is False
        assert files_in(bucket) == []
        assert results(site, "new", tmp_path / "second") == "uploaded\npublished\n"
        assert "diary" in site.cli("template", "show").stdout


def test_the_logs_and_results_of_a_worker_node_outlive_it(tmp_path: Path) -> None:
    require("docker")
    (share := tmp_path / "share").mkdir()
    with run_machines(QUICK) as site:
        worker, host = site.join("second"), site.host
        site.reached("second", "not onboarded")
        onboard_when_free(host, "--node", "second")
        said = {"before": run_printing_task(host, tmp_path, "before", "/etc/hostname")}
        assert host.json("site", "storage", str(share), timeout_s=WAIT_S)["Moving"] is False
        said["after"] = run_printing_task(host, tmp_path, "after", "/etc/hostname")
        wait_for(lambda: len(files_in(share, ".tar.")) == 2, timeout_s=WAIT_S, what="both logs")
        wait_for(lambda: len(files_in(share, "/bundles/")) == 2, timeout_s=WAIT_S, what="both results")
        worker.cli("down")
        shutil.rmtree(worker.home)
        restart_empty(host)
        for name, log in said.items():
            assert log.strip() and host.cli("logs", name).stdout == log
            assert results(host, name, tmp_path / f"{name}.txt").strip() in log
        host.cli("delete", "before")
        wait_for(lambda: len(files_in(share, ".tar.")) == 1, timeout_s=WAIT_S, what="the log's deletion")
        wait_for(
            lambda: len(files_in(share, "/bundles/")) == 1, timeout_s=WAIT_S, what="the results' deletion"
        )
