"""`volumes sync` brings a folder into a volume and back, and a workspace from its template keeps what is installed."""

import random
import subprocess

import pytest

from tests.support.live.macos import run_as_on_macos
from tests.support.live.operations import IMAGE, wait_for_status
from tests.support.live.ssh import Computer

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
