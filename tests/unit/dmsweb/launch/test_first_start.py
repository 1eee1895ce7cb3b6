"""What `./dms` installs at its first start, and in which order."""

import json
import runpy
import shutil
import sys
import tarfile

import pytest

from capabilities.rules.product import ROOT
from dmsweb.launch import assets, broker, environment, p2p_packages
from node.peers.rules.hosting import P2P_VARIABLES


@pytest.fixture
def launcher():
    return runpy.run_path(str(ROOT / "dms"))


@pytest.fixture
def set_up(launcher, monkeypatch, tmp_path):
    """Return a function that sets up for a command on Python 3.13 without a Redis, and lists what it installs."""
    installed = []
    for name in ("REDIS_URL", "REDIS_URL_FILE", "DMS_P2P"):
        monkeypatch.delenv(name, raising=False)
    monkeypatch.setattr(sys, "path", list(sys.path))
    monkeypatch.setattr(broker, "_find_system_program", lambda: None)
    monkeypatch.setattr(broker, "get_venv_python_version", lambda _: (3, 13))
    monkeypatch.setattr("platform.machine", lambda: "x86_64")
    monkeypatch.setattr("platform.libc_ver", lambda: ("glibc", "2.36"))
    monkeypatch.setattr(broker, "ensure_requirements", lambda *_: installed.append("valkey"))
    monkeypatch.setattr(environment, "ensure_requirements", lambda *_: installed.append("base"))
    monkeypatch.setattr(p2p_packages, "ensure_installed", lambda *_, **__: installed.append("p2p"))

    def run(command):
        monkeypatch.setattr(sys, "argv", ["dms", *command.split()])
        launcher["set_up"](str(tmp_path), True)
        return installed

    return run


@pytest.mark.parametrize("command", ["demo", "--home here site demo --once", "up"])
def test_start_gets_a_redis_and_no_libp2p(set_up, command):
    assert set_up(command) == ["valkey", "base"]


@pytest.mark.parametrize("name", [*P2P_VARIABLES, "DMS_ADVERTISE"])
def test_setting_of_libp2p_installs_it_also_after_a_command_without_it(set_up, launcher, monkeypatch, name):
    before = launcher["fingerprint"](str(ROOT))
    monkeypatch.setenv(name, "none")
    assert launcher["fingerprint"](str(ROOT)) != before
    assert set_up("up")[-1] == "p2p"


def test_redis_of_the_machine_is_preferred(set_up, monkeypatch):
    monkeypatch.setattr(broker, "_find_system_program", lambda: "redis-server")
    assert set_up("up") == ["base"]


def test_missing_redis_is_reported_before_any_installation(set_up, monkeypatch, capsys):
    monkeypatch.setattr("platform.machine", lambda: "riscv64")
    assert set_up("demo") == []
    (line,) = capsys.readouterr().err.splitlines()
    assert "apt-get install redis-server" in line
    assert set_up("compose up") == ["base"]


def test_redis_is_found_beside_the_base_python(monkeypatch, tmp_path):
    program = tmp_path / "bin" / "redis-server"
    program.parent.mkdir()
    program.touch(0o755)
    monkeypatch.setenv("PATH", "/nowhere")
    monkeypatch.setattr(sys, "base_prefix", str(tmp_path))
    assert broker.locate_broker_program() == str(program)


def test_python_3_14_is_found(launcher, monkeypatch, tmp_path):
    (tmp_path / "python3.14").touch(0o755)
    monkeypatch.setenv("PATH", str(tmp_path))
    assert launcher["newer_python"]() == str(tmp_path / "python3.14")


def test_only_used_files_of_verified_archives_are_extracted(monkeypatch, tmp_path):
    archive, lock, modules = tmp_path / "lib.tgz", tmp_path / "lock.json", tmp_path / "node_modules"
    with tarfile.open(archive, "w:gz") as tar:
        for name in ("used.js", "unused.css", "../outside.js"):
            tar.addfile(tarfile.TarInfo(f"package/{name}"))
    package = {"version": "1.0.0", "integrity": assets._compute_integrity(archive)}
    lock.write_text(json.dumps({"packages": {"": {}, "node_modules/lib": package}}))
    monkeypatch.setattr(assets, "_run_npm", lambda *_: shutil.copy(archive, modules / ".archives"))
    assets.fetch_libraries(lock, tmp_path, ["lib/*.js"])
    assert sorted(path.name for path in modules.rglob("*")) == ["lib", "used.js"]

    archive.write_bytes(b"changed")
    with pytest.raises(environment.SetupError, match="does not match its hash"):
        assets.fetch_libraries(lock, tmp_path, ["lib/*.js"])
