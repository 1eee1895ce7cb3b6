"""The network's packages: where they cannot be built a site goes on without, says why, and tries again."""

import os
import socket
import sys

import pytest

from dmsweb.home import Home
from dmsweb.launch import p2p_packages
from dmsweb.launch.doctor import network
from dmsweb.launch.environment import SetupError
from dmsweb.launch.roles import SiteRole
from node.peers.rules.hosting import P2P_VARIABLES
from tests.support.services import wait_for


@pytest.fixture
def tries(monkeypatch):
    """Count how often pip is asked; it fails while there is a reason in the list."""
    seen: list[str] = []

    def ensure(folder, checkout, lock):
        seen.append(lock)
        if reasons:
            raise SetupError(reasons[0])
        return True

    reasons = ["installing the packages failed:\n  no gmp.h"]
    monkeypatch.setattr(p2p_packages, "ensure_requirements", ensure)
    monkeypatch.setattr(p2p_packages, "_list_missing_build_tools", list)
    monkeypatch.setattr(p2p_packages, "_install_coincurve", lambda *_: None)
    monkeypatch.setattr(p2p_packages, "is_managed_environment", lambda: True)
    monkeypatch.setenv("DMS_P2P", "on")
    return seen, reasons


@pytest.fixture
def checkout(tmp_path):
    (tmp_path / p2p_packages.LOCK).parent.mkdir()
    (tmp_path / p2p_packages.LOCK).write_text("libp2p==0.8.1\n")
    (tmp_path / ".venv").mkdir()
    return tmp_path


def test_install_failure_is_recorded_and_not_retried_at_each_start(tries, checkout, capsys):
    folder = checkout / ".venv"
    assert "no gmp.h" in p2p_packages.ensure_installed(folder, checkout)
    assert "only HTTPS" in capsys.readouterr().err
    assert "no gmp.h" in p2p_packages.ensure_installed(folder, checkout)
    assert (len(tries[0]), capsys.readouterr().err) == (1, "")
    assert "no gmp.h" in p2p_packages.describe_why_missing(checkout)


def test_install_is_retried_when_the_lock_or_build_tools_change(tries, checkout, monkeypatch):
    folder = checkout / ".venv"
    p2p_packages.ensure_installed(folder, checkout)
    (checkout / p2p_packages.LOCK).write_text("libp2p==0.8.2\n")
    p2p_packages.ensure_installed(folder, checkout)
    monkeypatch.setattr(p2p_packages, "_list_missing_build_tools", lambda: ["gcc"])
    p2p_packages.ensure_installed(folder, checkout)
    monkeypatch.setattr(p2p_packages, "_list_missing_build_tools", list)
    tries[1].clear()
    assert p2p_packages.ensure_installed(folder, checkout) == ""
    assert len(tries[0]) == 3
    assert not p2p_packages.get_failure_path(folder).exists()


def test_transient_install_failure_is_retried_after_a_delay(tries, checkout, monkeypatch):
    folder = checkout / ".venv"
    lacking = ["Python.h"]
    monkeypatch.setattr(p2p_packages, "_list_missing_build_tools", lambda: lacking)
    p2p_packages.ensure_installed(folder, checkout)
    os.utime(p2p_packages.get_failure_path(folder), (0, 0))
    p2p_packages.ensure_installed(folder, checkout)
    assert len(tries[0]) == 0
    lacking.clear()
    for _ in range(2):
        p2p_packages.ensure_installed(folder, checkout)
        assert len(tries[0]) == 1
    os.utime(p2p_packages.get_failure_path(folder), (0, 0))
    p2p_packages.ensure_installed(folder, checkout, again=False)
    assert len(tries[0]) == 1
    tries[1].clear()
    assert p2p_packages.ensure_installed(folder, checkout) == ""
    assert len(tries[0]) == 2


@pytest.mark.parametrize(("setting", "detail"), [("off", "off"), ("", "not needed")])
def test_doctor_does_not_miss_libp2p_that_nobody_needs(tries, checkout, monkeypatch, setting, detail):
    monkeypatch.setattr(network, "ROOT", checkout)
    monkeypatch.setenv("DMS_P2P", setting)
    check = network.check_libp2p_packages(Home(checkout))
    assert check.ok and check.detail.startswith(detail)


def test_doctor_explains_the_effect_and_fix_of_missing_libp2p(tries, checkout, monkeypatch):
    monkeypatch.setattr(network, "ROOT", checkout)
    assert network.check_libp2p_packages(Home(checkout)).ok is False
    p2p_packages.ensure_installed(checkout / ".venv", checkout)
    check = network.check_libp2p_packages(Home(checkout))
    assert "no gmp.h" in check.detail
    assert "only HTTPS" in check.cost
    assert "libgmp-dev" in check.hint


def test_predictable_install_failure_is_reported_once_without_an_attempt(
    tries, checkout, monkeypatch, capsys
):
    monkeypatch.setattr(p2p_packages, "_list_missing_build_tools", lambda: ["gcc"])
    for _ in range(2):
        assert "without gcc" in p2p_packages.ensure_installed(checkout / ".venv", checkout)
    (line,) = capsys.readouterr().err.splitlines()
    assert "without gcc" in line and "only HTTPS" in line
    assert tries[0] == []


def test_update_needs_no_compiler_once_fastecdsa_is_built(tries, checkout, monkeypatch):
    monkeypatch.setattr(p2p_packages, "_list_missing_build_tools", lambda: ["gcc"])
    (checkout / ".venv/lib/python3.15/site-packages/fastecdsa").mkdir(parents=True)
    tries[1].clear()
    assert p2p_packages.ensure_installed(checkout / ".venv", checkout) == ""


@pytest.mark.parametrize("has_peer", [False, True])
def test_site_installs_the_packages_once_it_needs_them_and_then_starts_the_host(
    tmp_path, monkeypatch, has_peer
):
    for name in P2P_VARIABLES:
        monkeypatch.delenv(name, raising=False)
    home, installed, python = Home(tmp_path), tmp_path / "installed", tmp_path / "python"
    home.create()
    python.write_text(f'#!/bin/sh\necho "$@" >> {installed}\n')
    python.chmod(0o755)
    monkeypatch.setattr(sys, "executable", str(python))
    monkeypatch.setattr(p2p_packages, "is_managed_environment", lambda: True)
    monkeypatch.setattr(
        p2p_packages, "describe_why_missing", lambda _: "" if installed.exists() else "missing"
    )
    role = SiteRole(home, "192.0.2.1", 0)
    with socket.socket() as listener:
        recipes = role.build_recipes({}, {"node_id": "1", "has_libp2p_only_peer": has_peer}, listener)
    assert "network" not in {recipe.name for recipe in recipes}
    if not has_peer:
        assert (role.take_deferred_recipe(), role.network_words) == (None, "")
        home.p2p_needed_file.touch()
        assert role.take_deferred_recipe() is None
    assert "only HTTPS" in role.network_words

    assert wait_for(role.take_deferred_recipe).name == "network"
    assert role.network_words == ""
    assert installed.read_text() == "-P -m dmsweb.launch.p2p_packages\n"
