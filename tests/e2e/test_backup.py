"""A site is saved to a file while it runs, lost, and restored. The tests run in order, on one site."""

import json
import os
import subprocess
import sys
import tarfile
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from dataclasses import dataclass, field
from fnmatch import fnmatchcase
from pathlib import Path
from typing import Any

import pytest

from dmsweb.backup import archive
from dmsweb.home import Home
from dmsweb.setup.certificate import ensure_certificate
from dmsweb.site.behaviors import SET
from tests.support.engine import connect_to_engine
from tests.support.envelopes import Signer
from tests.support.live.operations import (
    IMAGE,
    deploy,
    list_containers,
    make_ensemble,
    onboard_when_free,
    query_column,
    wait_for_status,
)
from tests.support.require import ROOT, require
from tests.support.services import wait_for
from tests.support.site import Site, running_site
from workers.uploads.store import BundleStore

SETTINGS = {
    "mail_host": "127.0.0.1",
    "mail_password": "a password for the mail",
    "login_issuer": "https://127.0.0.1:9",
    "login_client_id": "dms",
    "login_client_secret": "a secret of the provider",
}
OWN_FILES = ("templates/lab/.source.json", "templates/my größe.yaml", "later/feature", "work/later/feature")
PREPARE = "echo said; mkdir /out; echo weights > /out/model; echo scan > /data/a; ln -s a /data/b"
TRAIN = "cat /out/step && exit; mkdir /out; echo step 7 > /out/step; echo saved; sleep 600"


@dataclass
class Story:
    """The site, and what the tests leave for the later ones."""

    site: Site
    folder: Path
    service: str = ""
    training: str = ""
    stray: str = ""
    containers: list[str] = field(default_factory=list)
    envelopes: list[Any] = field(default_factory=list)
    tokens: dict[str, Any] = field(default_factory=dict)
    report: dict[str, Any] = field(default_factory=dict)

    @property
    def file(self) -> Path:
        return self.folder / "site.dmsbackup"

    @property
    def lost_home(self) -> Path:
        return self.site.home.with_name("lost")

    def submit(self, name: str, script: str, *options: str) -> str:
        arguments = ("--json", "--detach", "--name", name, "--cpu", "0.1", *options)
        return str(json.loads(self.site.cli("run", *arguments, IMAGE, "--", "sh", "-c", script).stdout)["id"])

    def read_log_when_done(self, deployment: str) -> str:
        wait_for_status(self.site, deployment, "Completed")
        return self.site.cli("logs", deployment).stdout

    def greet(self) -> None:
        """Let the site accept an envelope that stays valid until the end."""
        signer = Signer.of_node(self.site)
        self.envelopes.append(signer.envelope("/public/hello", ahead_s=550))
        assert signer.invoke(self.envelopes[-1]) == {"DID": {"uri": signer.did}}


@pytest.fixture(scope="module")
def story(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Story]:
    """A site with what people leave on one: work that runs and that has ended, data, images, tokens and settings."""
    require("docker")
    with running_site({"DMS_SWEEP_IDLE_S": "2"}) as site:
        story = Story(site, tmp_path_factory.mktemp("backups"))
        onboard_when_free(site)
        story.service = deploy(site, make_ensemble("trap exit TERM; sleep 600 & wait"))
        story.training = story.submit("training", TRAIN, "--results", "/out")
        prepare = story.submit("prepare", PREPARE, "--results", "/out", "-v", "scans:/data")
        ensure_certificate(Home(site.home))
        (story.folder / "disk.raw").write_bytes(os.urandom(3 << 20))
        site.cli("vm", "image", "add", "tiny", str(story.folder / "disk.raw"))
        for name in OWN_FILES:
            (site.home / name).parent.mkdir(parents=True, exist_ok=True)
            (site.home / name).write_text(name)
        (site.home / "link").symlink_to(story.folder)
        site.ask(SET, address="https://localhost:9", **SETTINGS)
        story.tokens = {name: site.ask("/dms/token/new", Name=name) for name in ("kept", "leaked")}
        story.read_log_when_done(prepare)
        site.cli("volumes", "publish", "scans", "--wait")
        wait_for(lambda: "saved" in site.cli("logs", story.training).stdout, what="the checkpoint")
        wait_for_status(site, story.service, "Running")
        story.containers = list_containers(story.service)
        yield story
        with closing(connect_to_engine()) as engine:
            label = f"dms.node={site.json('status')['did']}"
            site.cli("down")
            for container in engine.containers.list(all=True, filters={"label": label}):
                container.remove(force=True)
            engine.networks.prune(filters={"label": label})


@contextmanager
def keep_writing(site: Site) -> Iterator[None]:
    """Let the site change its database all the time."""
    over = threading.Event()

    def write() -> None:
        while not over.is_set():
            site.ask("/dms/token/revoke", Key=site.ask("/dms/token/new", Name="passing")["Key"])

    with ThreadPoolExecutor() as pool:
        writer = pool.submit(write)
        try:
            yield
        finally:
            over.set()
    writer.result()


def rewrite_backup(file: Path, target: Path, change: Callable[[dict[str, Any]], None]) -> str:
    """Write a backup anew with a changed manifest, as another release would have."""
    (folder := target.with_suffix(".files")).mkdir()
    with file.open("rb") as source:
        manifest = archive.read_backup_archive(source, folder)
    change(manifest)
    with target.open("wb") as out:
        archive.write_backup_archive(out, manifest, {name: folder / name for name in manifest["files"]})
    return str(target)


def is_left_out(name: str, report: dict[str, Any]) -> bool:
    paths = [path for group in report["left_out"] for path in group["paths"]]
    return any(fnmatchcase(name, path) or fnmatchcase(name, f"{path}/*") for path in paths)


def test_running_site_is_saved_to_a_private_file_and_refuses_a_restore(story: Story) -> None:
    site = story.site
    story.greet()

    with keep_writing(site):
        story.report = site.json("backup", str(story.file), "--logs")

    assert story.file.stat().st_mode & 0o777 == 0o600
    assert site.json("backup", str(story.file), check=False)["title"] == "exists"
    assert site.json("restore", str(story.file), check=False)["title"] == "site runs"
    # The backup knows of neither.
    story.greet()
    story.stray = deploy(site, make_ensemble("sleep 600"))
    wait_for_status(site, story.stray, "Running")


def test_backup_includes_every_file_of_the_home_or_lists_it_as_left_out(story: Story) -> None:
    site, file = story.site, story.folder / "default.dmsbackup"
    site.cli("down")

    report = site.json("backup", str(file))

    with tarfile.open(file) as tar:
        saved = set(tar.getnames())
    present = {path.relative_to(site.home).as_posix() for path in site.home.rglob("*") if not path.is_dir()}
    # The files of a dataset are saved as one stream. A later test reads them.
    present = {name for name in present if "/.datasets/bundles/" not in name}
    assert {name for name in present - saved if not is_left_out(name, report)} == set()
    assert {"tls/key.pem", *OWN_FILES} <= saved


def test_backup_onto_a_full_disk_leaves_no_file(story: Story, tmp_path: Path) -> None:
    command = ["bash", "-c", 'ulimit -f 64; exec "$0" backup "$1"', ROOT / "dms", tmp_path / "full"]
    environment = os.environ | {"DMS_HOME": str(story.site.home)}
    done = subprocess.run(command, env=environment, capture_output=True, text=True, timeout=60)
    assert (done.returncode, "cannot be written" in done.stderr) == (1, True)
    assert list(tmp_path.iterdir()) == []


def test_used_home_a_truncated_backup_and_one_of_a_later_release_are_refused(
    story: Story, tmp_path: Path
) -> None:
    def add_migration(manifest: dict[str, Any]) -> None:
        manifest["migrations"]["default"].append("node.9999_from_the_future")
        manifest["version"] = "0.9.3"

    site = story.site
    (cut := tmp_path / "cut").write_bytes(story.file.read_bytes()[:-2000])
    newer = rewrite_backup(story.file, tmp_path / "newer", add_migration)

    assert site.json("restore", str(story.file), check=False)["title"] == "home in use"
    assert site.json("restore", str(cut), "--force", check=False)["title"] == "backup damaged"
    refusal = site.json("restore", newer, "--force", check=False)

    assert refusal["title"] == "backup newer" and "from the later release 0.9.3" in refusal["detail"]
    assert query_column(site, "SELECT id FROM deployments_deployment WHERE id = ?", story.stray)
    assert not list(site.home.glob(".restore-*"))


def test_empty_home_gets_the_files_and_can_decrypt_the_stored_settings(story: Story) -> None:
    site = story.site
    site.home.rename(story.lost_home)
    with closing(connect_to_engine()) as engine:
        for container in list_containers(story.training):
            engine.containers.get(container).remove(force=True)

    restored = site.json("restore", str(story.file))

    assert (restored["did"], restored["left_out"]) == (story.report["did"], story.report["left_out"])
    # An empty home knows of no revocation, so the restore lists the tokens for review.
    assert "leaked of admin" in restored["access"]["to_review"]["API tokens"]
    for name in ("tls/key.pem", *OWN_FILES):
        assert (site.home / name).read_bytes() == (story.lost_home / name).read_bytes()
    store = BundleStore.for_owner(site.home, restored["did"])
    entries = [entry for digest in store.list_bundle_digests() for entry in store.read_entries(digest)]
    contents = {b"".join(store.content(entry)) for entry in entries if entry.size}
    assert (story.folder / "disk.raw").read_bytes() in contents

    # No behavior returns a secret, so a process of the restored home opens them.
    script = (
        "import json; from dmsweb.site.values import EffectiveSettings; "
        f"print(json.dumps({{name: EffectiveSettings()[name] for name in {list(SETTINGS)}}}))"
    )
    command = [sys.executable, str(ROOT / "manage.py"), "shell", "--no-imports", "-c", script]
    environment = os.environ | {"DMS_HOME": str(site.home), "DJANGO_SETTINGS_MODULE": "dmsweb.settings"}
    assert json.loads(subprocess.check_output(command, env=environment, timeout=60)) == SETTINGS
    database = (site.home / "db" / "dms.sqlite3").read_bytes()
    assert not any(SETTINGS[name].encode() in database for name in ("mail_password", "login_client_secret"))


def test_restored_site_adopts_its_service_removes_a_stray_and_refuses_replays(story: Story) -> None:
    site = story.site

    site.up()

    (allocation,) = wait_for_status(site, story.service, "Running")["Allocations"]
    wait_for(lambda: not list_containers(story.stray), timeout_s=90, what="the removal of the stray")
    assert list_containers(story.service) == story.containers, allocation
    signer = Signer.of_node(site)
    for envelope in story.envelopes:
        code = str(signer.invoke(envelope)["type"]).rpartition(":")[2]
        assert code in {"message_replayed", "message_before_restore"}


def test_restored_site_has_results_checkpoints_datasets_images_and_logs(story: Story, tmp_path: Path) -> None:
    site = story.site
    reader = story.submit("reader", "cat /data/b", "--dataset", "scans:/data")
    site.cli("cp", "prepare:/out/model", str(tmp_path / "model"))
    assert (tmp_path / "model").read_text() == "weights\n"
    assert story.read_log_when_done(reader) == "scan\n"
    assert "step 7" in story.read_log_when_done(story.training)
    assert [image["State"] for image in site.json("vm", "image", "list")["Images"]] == ["here"]
    assert site.cli("logs", "prepare").stdout == "said\n"


def test_forced_restore_keeps_a_revoked_token_revoked(story: Story) -> None:
    site = story.site
    site.ask("/dms/token/revoke", Key=story.tokens["leaked"]["Key"])
    site.cli("down")

    forced = site.json("restore", str(story.file), "--force")

    assert (Path(forced["set_aside"]) / "db" / "dms.sqlite3").exists()
    assert forced["access"] == {"ended": {"API tokens": ["leaked of admin"]}, "to_review": {}}
    site.up()
    assert site.json("--token", story.tokens["leaked"]["Token"], "ps", check=False)["status"] == 401
    site.cli("--token", story.tokens["kept"]["Token"], "ps")
