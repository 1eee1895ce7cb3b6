"""A site is saved while it runs, lost, and restored: what ran runs on, what was received is not received again."""

import json
import os
import shutil
import subprocess
import sys
import tarfile
import threading
from contextlib import closing
from fnmatch import fnmatchcase
from pathlib import Path
from typing import Any

import pytest

from capabilities.rules.version import get_release_version
from dmsweb.backup import archive
from dmsweb.home import Home
from dmsweb.setup.certificate import ensure_certificate
from dmsweb.site.behaviors import SET
from tests.support.engine import connect_to_engine
from tests.support.envelopes import Signer, make_rest_client
from tests.support.live.operations import (
    IMAGE,
    deploy,
    list_containers,
    make_ensemble,
    onboard_when_free,
    shut_down,
    wait_for_status,
)
from tests.support.require import ROOT, require
from tests.support.services import run_postgres, wait_for
from tests.support.site import Site, running_site
from workers.storage.files.store import BundleStore

pytestmark = pytest.mark.timeout(300)


def lose(site: Site) -> None:
    """Let the site go with everything in its home, as a broken disk would."""
    site.cli("down")
    site.home.rename(site.home.with_name("lost"))


@pytest.mark.ci
def test_backup_of_a_running_site_restores_onto_an_empty_home(tmp_path: Path) -> None:
    require("docker")
    file = tmp_path / "site.dmsbackup"
    with running_site({"DMS_SWEEP_IDLE_S": "5"}) as site:
        onboard_when_free(site)
        kept = deploy(site, make_ensemble("echo here; sleep 600"))
        wait_for_status(site, kept, "Running")
        before, begun = list_containers(kept), attempts(site, kept)
        assert len(begun) == 1
        signer = Signer.of_node(site)
        envelope = signer.envelope("/public/hello", ahead_s=550)
        assert signer.invoke(envelope) == {"DID": {"uri": signer.did}}
        site.json("key", "ledger-alias", "set", "work", "3")
        with busy(site):
            answer = site.json("backup", str(file), "--logs")
        assert answer["did"] == site.json("status")["did"]
        assert file.stat().st_mode & 0o777 == 0o600
        assert site.json("backup", str(file), check=False)["title"] == "exists"
        # Accepted after the backup, so that nothing in it knows of them.
        unknown = signer.envelope("/public/hello", ahead_s=550)
        assert signer.invoke(unknown) == {"DID": {"uri": signer.did}}
        # What came in meanwhile may still hold every core.
        late = deploy(site, make_ensemble("sleep 600"), Queue=True)
        wait_for_status(site, late, "Running")
        stray = list_containers(late)
        assert site.json("restore", str(file), check=False)["title"] == "site runs"

        lose(site)
        restored = site.json("restore", str(file))
        assert restored["did"] == answer["did"]
        assert site.json("key", "ledger-alias", "list")["items"] == [{"alias": "work", "account": 3}]
        site.up()
        wait_for_status(site, kept, "Running")
        assert list_containers(kept) == before
        assert attempts(site, kept) == begun
        wait_for(
            lambda: not list_containers(late), timeout_s=90, what=f"the end of {stray}, which no row knows"
        )
        signer.token = site.token
        for old in (envelope, unknown):
            said = str(signer.invoke(old)["type"]).rpartition(":")[2]
            assert said in {"message_replayed", "message_before_restore"}
        shut_down(site, kept)
        assert list_containers(kept) == []


def test_restored_site_decrypts_the_secrets_of_its_stored_settings(tmp_path: Path) -> None:
    file = tmp_path / "site.dmsbackup"
    stored = {
        "address": "https://dms.example.org",
        "mail_host": "127.0.0.1",
        "mail_password": "a password for the mail",
        "login_issuer": "https://127.0.0.1:9",
        "login_client_id": "dms",
        "login_client_secret": "a secret of the provider",
    }
    with running_site() as site:
        site.ask(SET, **stored)
        site.cli("backup", str(file))
        lose(site)
        site.cli("restore", str(file))
        # No behavior returns a secret, so a process of the restored home opens them.
        script = (
            "import json; from dmsweb.site.values import EffectiveSettings; "
            f"print(json.dumps({{name: EffectiveSettings()[name] for name in {list(stored)}}}))"
        )
        command = [sys.executable, str(ROOT / "manage.py"), "shell", "--no-imports", "-c", script]
        environment = {**os.environ, **site.environment, "DMS_HOME": str(site.home)}
        environment["DJANGO_SETTINGS_MODULE"] = "dmsweb.settings"
        read = subprocess.run(command, env=environment, capture_output=True, text=True, timeout=60)
        assert read.returncode == 0, read.stderr
        assert json.loads(read.stdout) == stored
        copy = (site.home / "db" / "dms.sqlite3").read_bytes()
        assert not any(stored[name].encode() in copy for name in ("mail_password", "login_client_secret"))


def files_in(home: Path) -> set[str]:
    return {path.relative_to(home).as_posix() for path in home.rglob("*") if not path.is_dir()}


def named(name: str, left_out: list[dict[str, Any]]) -> bool:
    paths = [path for one in left_out for path in one["paths"]]
    return any(fnmatchcase(name, path) or fnmatchcase(name, f"{path}/*") for path in paths)


def use(site: Site, folder: Path) -> str:
    """Leave in the home what people leave there; return a deployment with a log and results."""
    onboard_when_free(site)
    ensure_certificate(Home(site.home))
    (folder / "disk.raw").write_bytes(os.urandom(3 << 20))
    site.cli("vm", "image", "add", "tiny", str(folder / "disk.raw"))
    for name in (
        "templates/lab/.source.json",
        "templates/my größe.yaml",
        "later/feature",
        "work/later/feature",
    ):
        (site.home / name).parent.mkdir(parents=True, exist_ok=True)
        (site.home / name).write_text(name)
    (site.home / "link").symlink_to(folder)
    script = "echo said; echo 1 > /data/rows; echo 2 > /out"
    options = ("--cpu", "0.1", "-v", "rows:/data", "--results", f"/out:{folder / 'out'}")
    return str(json.loads(site.cli("run", "--json", *options, IMAGE, "--", "sh", "-c", script).stdout)["id"])


def test_backup_includes_every_file_of_the_home_or_lists_it_as_left_out(tmp_path: Path) -> None:
    require("docker")
    file, whole = tmp_path / "site.dmsbackup", tmp_path / "whole.dmsbackup"
    with running_site() as site:
        ran = use(site, tmp_path)
        site.cli("down")
        site.cli("backup", str(whole), "--logs", "--results")
        printed = site.cli("backup", str(file)).stdout
        answer = site.json("backup", str(file), "--overwrite")
        with tarfile.open(file) as tar:
            held = set(tar.getnames())
        assert {name for name in files_in(site.home) - held if not named(name, answer["left_out"])} == set()
        assert {"tls/key.pem", "templates/my größe.yaml", "later/feature", "work/later/feature"} <= held
        assert all(word in printed for word in ("/rows", "--results", "--logs", "(link)"))

        lose(site)
        assert site.json("restore", str(file))["left_out"] == answer["left_out"]
        for name in held - {archive.MANIFEST} - {name for name in held if name.startswith("db/")}:
            assert (site.home / name).read_bytes() == (site.home.with_name("lost") / name).read_bytes()
        store = BundleStore.for_owner(site.home, answer["did"])
        (bundle,) = store.list_bundle_digests()
        (entry,) = store.read_entries(bundle)
        assert b"".join(store.content(entry)) == (tmp_path / "disk.raw").read_bytes()
        site.up()
        assert image_states(site) == ["here"]
        for verb in (("logs", ran), ("cp", f"{ran}/main:/out", str(tmp_path / "back"))):
            done = site.cli(*verb, check=False)
            assert "not in the backup" in done.stdout + done.stderr
        assert "logs of ended services were not in the backup" in site.cli("show", ran).stdout
        site.cli("down")

        assert "/rows" in site.cli("restore", str(whole), "--force").stdout
        site.up()
        assert site.cli("logs", ran).stdout == "said\n"
        site.cli("cp", f"{ran}/main:/out", str(tmp_path / "back"))
        assert (tmp_path / "back").read_text() == "2\n"
        check_missing_volume_is_refused_until_its_files_return(site)


def check_missing_volume_is_refused_until_its_files_return(site: Site) -> None:
    """Check that nothing starts on the volume `rows`, whose files are only in the lost home."""

    def is_missing() -> bool:
        (volume,) = (volume for volume in site.read("/volumes/")["items"] if volume["name"] == "rows")
        return bool(volume["missing_at"])

    run = ("run", "--cpu", "0.1", "-v", "rows:/data", IMAGE, "--")
    wait_for(is_missing, what="the loss to be noticed")
    refused = site.cli(*run, "true", check=False)
    assert refused.returncode and "volumes delete rows" in refused.stderr
    (saved,) = site.home.with_name("lost").glob("work/volumes/*/rows")
    shutil.copytree(saved, site.home / "work" / "volumes" / saved.parent.name / "rows")
    wait_for(lambda: not is_missing(), what="the files to be found")
    assert site.cli(*run, "ls", "/data").stdout == "rows\n"


@pytest.mark.parametrize("medium", ["file", "repository"])
def test_restored_site_has_results_checkpoints_and_datasets(tmp_path: Path, medium: str) -> None:
    require("docker")
    require("restic")
    backup, key = tmp_path / medium, tmp_path / "key.txt"

    def run(name: str, script: str, *options: str) -> str:
        arguments = ("--json", "--detach", "--name", name, "--cpu", "0.1", *options)
        return str(json.loads(site.cli("run", *arguments, IMAGE, "--", "sh", "-c", script).stdout)["id"])

    def read_log_when_done(deployment: str) -> str:
        wait_for_status(site, deployment, "Completed")
        return site.cli("logs", deployment).stdout

    with running_site() as site:
        onboard_when_free(site)
        script = "mkdir /out; echo weights > /out/model.pt; echo scan > /data/a; ln -s a /data/b"
        read_log_when_done(run("done", script, "--results", "/out", "-v", "scans:/data"))
        site.cli("volumes", "publish", "scans", "--wait")
        site.cli("volumes", "delete", "scans", "--yes")
        script = "cat /out/step && exit; mkdir /out; echo step 7 > /out/step; echo saved; sleep 600"
        training = run("training", script, "--results", "/out")
        wait_for_status(site, training, "Running")
        wait_for(lambda: "saved" in site.cli("logs", training).stdout, what="the checkpoint")
        if medium == "file":
            site.cli("backup", str(backup))
        else:
            key.write_text(site.json("backups", "set", str(backup))["Password"])
            assert site.json("backups", "now", timeout_s=120)["Faults"] == []
            assert site.json("backups", "prove", timeout_s=120)["Faults"] == []
        lose(site)
        with closing(connect_to_engine()) as engine:
            for container in list_containers(training):
                engine.containers.get(container).remove(force=True)

        site.cli("restore", str(backup), *(["--key-file", str(key)] if key.exists() else []))
        site.up()
        site.cli("cp", "done:/out/model.pt", str(tmp_path / "model.pt"))
        assert (tmp_path / "model.pt").read_text() == "weights\n"
        assert read_log_when_done(run("reader", "cat /data/b", "--dataset", "scans:/data")) == "scan\n"
        assert "step 7" in read_log_when_done(training)


def test_format_1_backup_restores_and_marks_its_vm_images_as_failed(tmp_path: Path) -> None:
    file, old, folder = tmp_path / "site.dmsbackup", tmp_path / "old.dmsbackup", tmp_path / "files"
    (tmp_path / "disk.raw").write_bytes(os.urandom(4096))
    folder.mkdir()
    with running_site() as site:
        site.cli("vm", "image", "add", "tiny", str(tmp_path / "disk.raw"))
        site.cli("backup", str(file))
        with file.open("rb") as source:
            manifest = archive.read_backup_archive(source, folder)
        del manifest["left_out"], manifest["logs"]
        files = {name: folder / name for name in manifest["files"] if not name.startswith("work/")}
        with old.open("wb") as out:
            archive.write_backup_archive(
                out, manifest | {"format": 1, "files": archive.compute_file_checksums(files)}, files
            )
        lose(site)
        printed = site.cli("restore", str(old)).stdout
        assert all(word in printed for word in ("VM image admin/tiny", "templates", "volumes"))
        site.up()
        assert image_states(site) == ["failed"]


def image_states(site: Site) -> list[str]:
    return [image["State"] for image in site.json("vm", "image", "list")["Images"]]


def test_obstacles_change_nothing_and_a_forced_restore_keeps_a_revoked_token_revoked(tmp_path: Path) -> None:
    file = tmp_path / "site.dmsbackup"
    with running_site() as site:
        kept, leaked = (site.ask("/dms/token/new", Name=name) for name in ("kept", "leaked"))
        site.cli("backup", str(file))
        site.ask("/dms/token/revoke", Key=leaked["Key"])
        site.cli("down")
        did = site.json("status")["did"]
        assert site.json("restore", str(file), check=False)["title"] == "home in use"
        cut = tmp_path / "cut"
        cut.write_bytes(file.read_bytes()[:-2000])
        answer = site.json("restore", str(cut), "--force", check=False)
        assert answer["title"] == "backup damaged"
        assert site.json("status")["did"] == did
        assert not list(site.home.glob(".restore-*"))
        newer = tmp_path / "newer"
        from_the_future(file, newer)
        answer = site.json("restore", str(newer), "--force", check=False)
        assert answer["title"] == "backup newer"
        assert "the backup is from the later release 0.9.3" in answer["detail"]
        assert f"release {get_release_version()} does not know its migration" in answer["detail"]

        forced = site.json("restore", str(file), "--force")
        assert (Path(forced["set_aside"]) / "db" / "dms.sqlite3").exists()
        assert forced["access"] == {"ended": {"API tokens": ["leaked of admin"]}, "to_review": {}}
        site.up()
        assert site.json("status")["did"] == did
        assert site.json("--token", leaked["Token"], "ps", check=False)["status"] == 401
        site.json("--token", kept["Token"], "ps")

        assert site.json("backup", "/dev/full", "--overwrite", check=False)["title"] == "invalid request"
        full = no_room(site, tmp_path / "full")
        assert full.returncode == 1
        assert "cannot be written" in full.stderr
        assert not [path for path in tmp_path.iterdir() if "full" in path.name or path.name.startswith(".")]

        # An empty home does not know of the revocation, so the restore lists the token for review.
        lose(site)
        assert "leaked of admin" in site.cli("restore", str(file)).stdout
    empty = Site(tmp_path / "nothing")
    assert empty.json("backup", str(tmp_path / "x"), check=False)["title"] == "not found"
    assert not (tmp_path / "nothing").exists()


def test_postgresql_site_is_backed_up_and_restored_through_a_pipe(tmp_path: Path) -> None:
    require("pg_dump")
    require("docker")
    with run_postgres() as url, running_site({"DATABASE_URL": url}) as site:
        did = site.json("status")["did"]
        site.cli("people", "add", "kim")
        # A deployment and its version refer to each other, so neither table can be restored first.
        onboard_when_free(site)
        ended = deploy(site, make_ensemble("sleep 600"))
        shut_down(site, ended)
        source = site.json("show", ended)["source"]
        file = tmp_path / "site.dmsbackup"
        site.cli("backup", str(file))
        site.cli("people", "add", "late")
        lose(site)
        assert site.json("restore", str(file), check=False)["title"] == "home in use"
        site.cli("restore", str(file), "--force")
        site.up()
        assert site.json("status")["did"] == did
        assert {one["name"] for one in site.json("people", "list")["items"]} == {"admin", "kim"}
        assert site.json("show", ended)["source"] == source != ""


def key_of(site: Site, deployment: str) -> str:
    """Return the key of the deployment's only allocation."""
    with make_rest_client(site, site.token) as http:
        (found,) = (
            http.get("/allocations/", params={"deployment": deployment}).raise_for_status().json()["items"]
        )
    return str(found["id"])


def attempts(site: Site, deployment: str) -> list[dict[str, Any]]:
    """Return the attempts of the deployment's only allocation."""
    key = key_of(site, deployment)
    with make_rest_client(site, site.token) as http:
        found: list[dict[str, Any]] = (
            http.get(f"/allocations/{key}/attempts/").raise_for_status().json()["items"]
        )
    return found


def no_room(site: Site, file: Path) -> subprocess.CompletedProcess[str]:
    """Save the site where no file may be larger than 64 KiB, as on a disk that is full."""
    command = ["bash", "-c", f'ulimit -f 64; exec "{ROOT / "dms"}" backup "{file}"']
    environment = {**os.environ, "DMS_HOME": str(site.home)}
    return subprocess.run(command, env=environment, capture_output=True, text=True, timeout=60)


class busy:  # noqa: N801 - used like a function
    """Write to the site all the time: submissions come in while it is saved."""

    def __init__(self, site: Site) -> None:
        self.site, self.over, self.made = site, threading.Event(), 0
        self.thread = threading.Thread(target=self._write)

    def _write(self) -> None:
        while not self.over.is_set():
            deploy(self.site, make_ensemble("true", kind="task", executor="process"))
            self.made += 1

    def __enter__(self) -> None:
        self.thread.start()

    def __exit__(self, *_: object) -> None:
        self.over.set()
        self.thread.join()
        assert self.made > 0


def from_the_future(file: Path, target: Path) -> None:
    """Write the backup anew as a later release would have: with a migration that this one does not know."""
    folder = target.with_suffix(".files")
    folder.mkdir()
    with file.open("rb") as source:
        manifest = archive.read_backup_archive(source, folder)
    manifest["migrations"]["default"].append("node.9999_from_the_future")
    manifest["version"] = "0.9.3"
    with target.open("wb") as out:
        archive.write_backup_archive(out, manifest, {name: folder / name for name in manifest["files"]})
