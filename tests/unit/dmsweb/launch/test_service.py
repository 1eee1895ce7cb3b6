"""What an installation decides before it changes the machine."""

import compileall
import json
import re
import shlex
import subprocess
from contextlib import suppress
from importlib.util import cache_from_source
from pathlib import Path
from unittest.mock import Mock

import pytest

from capabilities.rules.refusal import Refusal
from dmsweb.home import Home
from dmsweb.launch.hosts import membership
from dmsweb.launch.service import autostart, change, installation, places, postgresql, release, unit


@pytest.fixture
def home(tmp_path, monkeypatch):
    """The home of a service, whose other places are in a temporary folder, too."""
    (found := Home(tmp_path / "home")).create()
    monkeypatch.setattr(places, "HOME", found)
    for name in ("CODE", "CURRENT", "SETTINGS", "UNIT", "COMMAND"):
        monkeypatch.setattr(places, name, tmp_path / name)
    return found


def test_autostart_reaches_a_launcher_in_a_home_folder_through_a_system_program(home, tmp_path, monkeypatch):
    (checkout := tmp_path / "my $HOME").mkdir()
    (checkout / "dms").write_text('#!/bin/sh\necho "$0" "$@"\n')
    (checkout / "dms").chmod(0o755)
    monkeypatch.setattr(autostart, "ROOT", checkout)
    line = re.search(r"^ExecStart=(.*)", autostart.render_unit(home, "owner"), re.MULTILINE)[1]
    assert "$" not in line.replace("$$", ""), "systemd would expand a variable"
    command = shlex.split(line.replace("$$", "$"))
    assert command[0] == "/bin/sh"
    assert subprocess.check_output(command, text=True) == f"{checkout}/dms up\n"


def test_two_checkouts_of_one_commit_have_the_same_build_id(tmp_path):
    def build(paths, *left_over):
        (manifest := tmp_path / "manifest").write_text(json.dumps({"paths": paths}))
        names = ("staticfiles.json", *left_over)
        return release._compute_build_hash({f"dmsweb/_rooms/staticfiles/{name}": manifest for name in names})

    first = build({"a.js": "a.1.js", "b.js": "b.1.js"})
    assert build({"b.js": "b.1.js", "a.js": "a.1.js"}, "a.0.js") == first
    assert build({"a.js": "a.2.js", "b.js": "b.1.js"}) != first


@pytest.mark.parametrize(
    ("address", "rest", "own"),
    [
        ("10.0.0.5", f"{'a1' * 24}@10.0.0.5:5433/dms?sslmode=require", True),
        ("fd00::5", f"{'a1' * 24}@[fd00::5]:5432/dms?sslmode=disable", True),
        ("10.0.0.5", "chosen@10.0.0.5:5432/dms?sslmode=require", True),
        ("10.0.0.5", "x@10.0.0.5:6432/site", False),
        ("10.0.0.5", "x@10.0.0.5:5432/site?sslmode=require", False),
        ("10.0.0.5", "x@10.0.0.5:6432/dms?sslmode=require", False),
        ("10.0.0.5", "x@10.0.0.6:5432/dms?sslmode=require", False),
        ("10.0.0.5", "x@10.0.0.5,10.0.0.6:5432/dms?sslmode=require", False),
    ],
)
def test_only_the_database_created_by_install_counts_as_managed(address, rest, own):
    settings = {"DATABASE_URL": f"postgresql://dms:{rest}", "DMS_BROKER_LISTEN": f"{address}:6379"}
    assert postgresql.is_managed_database(settings) is own


@pytest.mark.parametrize(
    ("settings", "is_host", "databases"),
    [
        ({}, False, []),
        ({"DATABASE_URL": "postgresql:///dms"}, False, ["postgresql.service"]),
        ({}, True, ["postgresql.service"]),
    ],
)
def test_the_unit_prioritizes_the_databases_that_the_site_may_use(
    home, monkeypatch, settings, is_host, databases
):
    def systemctl(*arguments):
        return "loaded" if "postgresql.service" in arguments else "not-found"

    monkeypatch.setattr(unit, "systemctl", systemctl)
    if is_host:
        membership.write(home, membership.Membership(peer_id="peer"))
    prioritized = re.findall(r"set-property --runtime (\S+)", unit.render_unit(["up"], "site", settings))
    assert prioritized == ["containerd.service", "docker.service", *databases]


@pytest.mark.parametrize("reached", [False, True])
def test_a_failed_first_installation_keeps_only_a_database_that_it_has_reached(home, monkeypatch, reached):
    def start(_):
        if reached:
            home.path("db", "postgresql").touch()
        raise OSError("it does not start")

    systemd = Mock(is_running=lambda: False, read_environment=dict, render_unit=lambda *_: "", start=start)
    monkeypatch.setattr(change, "unit", systemd)
    monkeypatch.setattr(release, "activate", Mock())
    monkeypatch.setattr(places, "write_settings", lambda _: places.SETTINGS.write_text("DATABASE_URL=given"))
    with pytest.raises(OSError, match="does not start"):
        change.apply(change.DesiredService(home.root, ["up"], "site", {"DATABASE_URL": "given"}), print)
    assert ("DATABASE_URL" in places.read_settings()) is reached


@pytest.mark.parametrize(
    ("installed", "options", "expected"),
    [
        ("", {}, "up --port 8765"),
        ("up --port 9000", {"address": "10.0.0.5"}, "up --port 9000 --bind 10.0.0.5"),
        ("up --port 9000 --bind 10.0.0.5", {}, "up --port 9000 --bind 10.0.0.5"),
        ("up --port 9000 --bind 10.0.0.5", {"port": 8765}, "up --port 8765 --bind 10.0.0.5"),
        ("up --port 9000 --bind 10.0.0.5", {"address": "10.0.0.6"}, "up --port 9000 --bind 10.0.0.6"),
    ],
)
def test_installing_again_keeps_the_options_that_are_left_out(home, installed, options, expected):
    if installed:
        places.UNIT.write_text(f"[Service]\nExecStartPre=-+python --port 1\nExecStart=dms {installed}\n")
    settings = {"DMS_BROKER_LISTEN": "10.0.0.5:6379"}
    assert (
        installation._build_site_arguments(installation.InstallOptions(**options), settings)
        == expected.split()
    )


def test_site_with_postgresql_cannot_be_installed_as_a_worker(home):
    home.path("run", "last.json").write_text('{"port": 8765}')
    with pytest.raises(Refusal, match="has the data of a site"):
        installation._install_worker_node(installation.InstallOptions(link="a link"), home.root, print)


@pytest.mark.parametrize(("code", "stays"), [("own_site", True), ("last_host", False)])
def test_the_first_host_must_leave_before_its_removal_unless_it_is_the_last(home, monkeypatch, code, stays):
    membership.write(home, membership.Membership("peer"))
    places.UNIT.touch()
    refused = Mock(returncode=1, stdout=json.dumps(Refusal(code, "it leads").to_problem()))
    monkeypatch.setattr(places, "run_as_service_user", lambda *_: refused)
    monkeypatch.setattr(installation, "_require_root_and_systemd", Mock())
    monkeypatch.setattr(installation, "unit", Mock())
    with suppress(Refusal):
        installation.uninstall(print, purge=False)
    assert places.UNIT.exists() is stays


def test_copied_module_is_not_compiled_again(tmp_path):
    source, target = tmp_path / "module.py", tmp_path / "release" / "module.py"
    source.write_text("")
    compileall.compile_file(source, quiet=1)
    bytecode = Path(cache_from_source(source)).read_bytes()

    release.copy_with_bytecode(source, target)
    compileall.compile_file(target, quiet=1)

    assert Path(cache_from_source(target)).read_bytes() == bytecode
