"""`volume sync` brings a folder into a volume and back, and a workspace from its template keeps what is installed."""

from __future__ import annotations

import os
import random
import subprocess

import pytest

from tests.e2e.test_other_systems import on_macos
from tests.e2e.test_ssh import Computer
from tests.e2e.working import IMAGE, reached
from tests.support.services import wait_for

MIB = 1 << 20


@pytest.fixture
def folder(tmp_path):
    (made := tmp_path / "scans").joinpath("deep/empty").mkdir(parents=True)
    (made / "deep/large").write_bytes(random.Random(5).randbytes(24 * MIB))
    for number in range(300):
        (made / f"it's {number}.txt").write_text(str(number))
    (made / "link").symlink_to("deep/large")
    (made / "deep/large").chmod(0o750)
    return made


def differences(one, other):
    """Return what rsync, as the judge, would have to change."""
    words = ["rsync", "-rlptcniO", "--delete", f"{one}/", f"{other}/"]
    return subprocess.run(words, capture_output=True, text=True, check=True).stdout


@pytest.mark.ci
def test_a_folder_goes_there_and_back_and_only_changes_travel_again(site, folder, tmp_path):
    assert site.json("volume", "sync", str(folder), "scans")["sent_bytes"] >= 24 * MIB
    seen = site.cli(
        "run", "-v", "scans:/data", IMAGE, "--", "sh", "-c", "cat /data/*299.txt; wc -c </data/link"
    )
    assert seen.stdout.split() == [f"299{24 * MIB}"]

    (folder / "it's 7.txt").write_text("changed")
    (folder / "it's 8.txt").unlink()
    assert site.json("volume", "sync", str(folder), "scans")["sent_bytes"] < MIB
    site.cli("volume", "sync", "scans", str(back := tmp_path / "back"))
    assert differences(folder, back).split(maxsplit=1) == ["*deleting", "it's 8.txt\n"]

    assert site.json("volume", "sync", "--delete", str(folder), "scans")["deleted"] == 1
    site.cli("volume", "sync", "--delete", "scans", str(back))
    assert differences(folder, back) == ""


def test_the_same_command_goes_on_after_a_break(site, tmp_path):
    (many := tmp_path / "many").mkdir()
    for number in range(60):
        (many / f"{number:02}").write_bytes(os.urandom(4 * MIB))
    with Computer.of(site, tmp_path).started("dms", "volume", "sync", str(many), "broken") as first:
        wait_for(
            lambda: list(site.home.glob("work/volumes/*/broken/**/10")),
            what="a part",
            timeout_s=60,
            every_s=0.01,
        )
        first.kill()
    assert site.json("volume", "sync", str(many), "broken")["sent_bytes"] < 210 * MIB
    site.cli("volume", "sync", "broken", str(tmp_path / "back"))
    assert differences(many, tmp_path / "back") == ""


def test_a_mac_needs_only_the_command_line(site, folder, tmp_path):
    for words in (("scans", "of-mac:/in/here"), ("of-mac:/in/here", "./back")):
        done = on_macos(tmp_path, "volume", "sync", *words, site=site)
        assert done.returncode == 0, done.stderr
    assert differences(folder, tmp_path / "back") == ""


def test_the_quota_stops_a_sync_and_nobody_else_reads_the_volume(site, folder, tmp_path):
    logins = {}
    for name in ("cleo", "dan"):
        site.cli("user", "add", name, "--role", "deployer")
        logins[name] = ("--url", site.url, "--token", site.json("user", "token", name)["token"])
    site.cli("user", "quota", "cleo", "--disk", "8MiB")
    refused = site.cli("volume", "sync", str(folder), "mine", *logins["cleo"], check=False)
    assert (refused.returncode, "quota" in refused.stderr) == (1, True), refused.stderr
    assert (
        site.cli("volume", "sync", "cleo/mine", str(tmp_path / "x"), *logins["dan"], check=False).returncode
        == 1
    )
    assert not (tmp_path / "x").exists()
    site.cli("volume", "delete", "mine", *logins["cleo"])


def test_a_workspace_keeps_its_home_and_what_is_installed_over_a_stop(site, tmp_path):
    fields = ("--image", IMAGE, "--cores", "0.2", "--ram", "0.125", "--disk", "0.125")
    more = ("--variables", "A=1", "--variables", "B=two words", "--wait")
    key = site.json("template", "deploy", "workspace", *fields, *more)["id"]
    computer = Computer.of(site, tmp_path)
    computer.run("ssh", "work.dms", 'echo "$A $B" >note; echo installed >/bin/tool')
    site.cli("stop", "work", "--wait")
    site.cli("start", "work")
    reached(site, key, "Running")
    assert computer.says("ssh", "work.dms", "cat /root/note /bin/tool") == "1 two words\ninstalled"


def test_a_template_names_the_field_with_a_wrong_value(site):
    assert "--home-folder" in site.cli("template", "show", "workspace").stdout
    assert "Cores" in site.cli("template", "deploy", "workspace", "--cores", "many", check=False).stderr


def test_run_gives_shared_memory_its_size(site):
    shown = site.cli("run", "--shm-size", "100m", IMAGE, "--", "df", "-k", "/dev/shm").stdout
    assert "102400" in shown.split()
