"""`volumes sync` brings a folder into a volume and back, and a workspace from its template keeps what is installed."""

import os
import random
import subprocess
from contextlib import ExitStack

import pytest

from tests.support.live.macos import run_as_on_macos
from tests.support.live.operations import IMAGE, deploy, make_ensemble, shut_down, wait_for_status
from tests.support.live.ssh import STAYS, Computer
from tests.support.services import wait_for

MIB = 1 << 20


@pytest.fixture
def folder(tmp_path):
    (made := tmp_path / "scans").joinpath("deep/empty").mkdir(parents=True)
    (made / "deep/large").write_bytes(random.Random(5).randbytes(9 * MIB))
    for number in range(300):
        (made / f"it's {number}.txt").write_text(str(number))
    (made / "link").symlink_to("deep/large")
    (made / "deep/large").chmod(0o750)
    return made


def differences(one, other):
    """Return what rsync, as the judge, would have to change."""
    words = ["rsync", "-rlptcniO", "--delete", f"{one}/", f"{other}/"]
    return subprocess.run(words, capture_output=True, text=True, check=True).stdout


def test_folder_syncs_both_ways_and_only_changes_are_transferred_again(site, folder, tmp_path):
    assert site.json("volumes", "sync", "--dry-run", str(folder), "scans")["changes"]
    assert not list(site.home.glob("work/volumes/*/scans"))
    assert site.json("volumes", "sync", str(folder), "scans")["sent_bytes"] >= 9 * MIB
    seen = site.cli(
        "run", "-v", "scans:/data", IMAGE, "--", "sh", "-c", "cat /data/*299.txt; wc -c </data/link"
    )
    assert seen.stdout.split() == [f"299{9 * MIB}"]

    (folder / "it's 7.txt").write_text("changed")
    (folder / "it's 8.txt").unlink()
    assert site.json("volumes", "sync", str(folder), "scans")["sent_bytes"] < MIB
    site.cli("volumes", "sync", "scans", str(back := tmp_path / "back"))
    assert differences(folder, back).split(maxsplit=1) == ["*deleting", "it's 8.txt\n"]

    assert site.json("volumes", "sync", "--delete", str(folder), "scans")["deleted"] == 1
    on_macos = run_as_on_macos(tmp_path, "volumes", "sync", "--delete", "scans", "./back", site=site)
    assert on_macos.returncode == 0, on_macos.stderr
    assert differences(folder, back) == ""


def test_interrupted_sync_resumes_with_the_same_command(site, tmp_path):
    (many := tmp_path / "many").mkdir()
    for number in range(30):
        (many / f"{number:02}").write_bytes(os.urandom(4 * MIB))
    with Computer.of(site, tmp_path).started("dms", "volumes", "sync", str(many), "broken") as first:
        wait_for(
            lambda: list(site.home.glob("work/volumes/*/broken/**/10")),
            what="a part",
            timeout_s=60,
            every_s=0.01,
        )
        first.kill()
    assert site.json("volumes", "sync", str(many), "broken")["sent_bytes"] < 90 * MIB
    site.cli("volumes", "sync", "broken", str(tmp_path / "back"))
    assert differences(many, tmp_path / "back") == ""


def test_quota_stops_a_sync_and_other_users_cannot_read_the_volume(site, folder, tmp_path):
    logins = {}
    for name in ("cleo", "dan"):
        site.cli("people", "add", name, "--role", "deployer")
        logins[name] = ("--url", site.url, "--token", site.json("people", "token", name)["token"])
    site.cli("people", "quota", "cleo", "--disk", "8MiB")
    refused = site.cli("volumes", "sync", str(folder), "mine", *logins["cleo"], check=False)
    assert (refused.returncode, "quota" in refused.stderr) == (1, True), refused.stderr
    assert (
        site.cli("volumes", "sync", "cleo/mine", str(tmp_path / "x"), *logins["dan"], check=False).returncode
        == 1
    )
    assert not (tmp_path / "x").exists()
    site.cli("volumes", "delete", "mine", *logins["cleo"])


def test_files_synced_before_the_first_run_belong_to_its_user(site, tmp_path):
    (project := tmp_path / "project").joinpath("deep").mkdir(parents=True)
    (project / "deep/private").touch(0o600)
    site.cli("volumes", "sync", str(project), "early")
    site.cli("volumes", "sync", "--chown", "7", str(project), "early:/chosen")
    for user in ("1000", "2000"):
        owners = ("stat", "-c", "%u", "/v", "/v/deep", "/v/deep/private", "/v/chosen/deep")
        seen = site.cli("run", "--user", user, "-v", "early:/v", IMAGE, "--", *owners)
        assert seen.stdout.split() == ["1000", "1000", "1000", "7"]


def test_fill_reports_a_server_that_refuses(site):
    failed = site.cli("volumes", "fill", "empty", "http://127.0.0.1:9/data", check=False, timeout_s=300)
    assert (failed.returncode, "refused" in failed.stderr) == (1, True), failed.stderr


def test_download_does_not_count_as_the_first_run_of_a_volume(site):
    # The program of `volumes fill` runs against a server on its container's own loopback.
    script = (
        "mkdir /tmp/www; echo a >/tmp/www/content; httpd -p 8000 -h /tmp/www; "
        "fetch http://127.0.0.1:8000/content /v/raw"
    )
    site.cli("run", "-v", "filled:/v", "dms.local/fetch:1", "--", "sh", "-c", script, timeout_s=300)
    check = ("sh", "-c", "touch /v/raw/new && cat /v/raw/content")
    assert site.cli("run", "--user", "1000", "-v", "filled:/v", IMAGE, "--", *check).stdout == "a\n"


def test_parallel_syncs_and_an_older_sftp_session_stay_within_the_smallest_limit(site, tmp_path):
    def start_writer(name, disk):
        key = deploy(site, make_ensemble(STAYS, disk=disk, volumes=["both:/w"]), Name=name)
        wait_for_status(site, key, "Running")
        return key

    small = start_writer("small", "16MiB")
    (tmp_path / "part").mkdir()
    (tmp_path / "part/file").write_bytes(os.urandom(12 * MIB))
    computer = Computer.of(site, tmp_path)
    with ExitStack() as stack:
        sftp = stack.enter_context(computer.started("sftp", "-b", "-", "small.dms", cwd=tmp_path))
        sftp.stdin.write(b"mkdir /w/sftp\n")
        sftp.stdin.flush()
        wait_for(lambda: list(site.home.glob("work/volumes/*/both/sftp")), what="the session", timeout_s=60)
        syncs = [
            stack.enter_context(
                computer.started("dms", "volumes", "sync", "part", f"both:/{number}", cwd=tmp_path)
            )
            for number in range(2)
        ]
        refusals = [b"does not fit" in sync.communicate(timeout=120)[1] for sync in syncs]
        assert sorted(zip(refusals, (sync.returncode for sync in syncs), strict=True)) == [
            (False, 0),
            (True, 1),
        ]
        _, errors = sftp.communicate(b"-put part/file /w/sftp/late\nrm /w/sftp/late\n", timeout=120)
        assert (sftp.returncode, b"/w/sftp/late" in errors) == (0, True), errors
    # The other writer's limit holds in the shared volume, and only there.
    large = start_writer("large", "128MiB")
    computer.run("dms", "cp", "part/file", "large:/tmp")
    assert b"does not fit" in computer.run("dms", "cp", "part/file", "large:/w", code=1).stderr
    site.cli("exec", small, "--", "true")
    shut_down(site, small, large)


def test_a_workspace_keeps_its_home_and_what_is_installed_over_a_stop(site, tmp_path):
    fields = ("--image", IMAGE, "--cores", "0.2", "--ram", "0.125", "--disk", "0.125")
    more = ("--variables", "A=1", "--variables", "B=two words", "--wait")
    key = site.json("template", "deploy", "workspace", *fields, *more)["id"]
    computer = Computer.of(site, tmp_path)
    computer.run("ssh", "work.dms", 'echo "$A $B" >note; echo installed >/bin/tool')
    site.cli("stop", "work", "--wait")
    site.cli("start", "work")
    wait_for_status(site, key, "Running")
    assert computer.says("ssh", "work.dms", "cat /root/note /bin/tool") == "1 two words\ninstalled"
