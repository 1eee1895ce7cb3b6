"""The network's packages: where they cannot be built a site goes on without, says why, and tries again."""

from __future__ import annotations

import os
import socket

import pytest

from dmsweb.home import Home
from dmsweb.launch import p2p_packages
from dmsweb.launch.doctor import network
from dmsweb.launch.environment import SetupError
from dmsweb.launch.roles import SiteRole
from node.peers.rules.hosting import P2P_VARIABLES
from node.peers.services.host import request_p2p_host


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
    monkeypatch.setattr(p2p_packages, "get_venv_python_version", lambda _: (3, 13))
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


def test_libp2p_is_not_installed_when_the_network_is_disabled(tries, checkout, monkeypatch):
    monkeypatch.setenv("DMS_P2P", "off")
    assert p2p_packages.ensure_installed(checkout / ".venv", checkout) == ""
    assert tries[0] == []
    assert "off" in network.check_libp2p_packages().detail


def test_doctor_explains_the_effect_and_fix_of_missing_libp2p(tries, checkout, monkeypatch):
    monkeypatch.setattr(network, "ROOT", checkout)
    assert network.check_libp2p_packages().ok is False
    p2p_packages.ensure_installed(checkout / ".venv", checkout)
    check = network.check_libp2p_packages()
    assert "no gmp.h" in check.detail
    assert "only HTTPS" in check.cost
    assert "libgmp-dev" in check.hint


@pytest.mark.parametrize(
    ("version", "reason", "irrelevant"),
    [((3, 14), "coincurve", "gcc"), ((3, 13), "without gcc", "coincurve")],
)
def test_predictable_install_failure_is_reported_once_without_an_attempt(
    tries, checkout, monkeypatch, capsys, version, reason, irrelevant
):
    monkeypatch.setattr(p2p_packages, "get_venv_python_version", lambda _: version)
    monkeypatch.setattr(p2p_packages, "_list_missing_build_tools", lambda: ["gcc"])
    for _ in range(2):
        assert reason in p2p_packages.ensure_installed(checkout / ".venv", checkout)
    (line,) = capsys.readouterr().err.splitlines()
    assert reason in line and "only HTTPS" in line and irrelevant not in line
    assert tries[0] == []


def test_update_needs_no_compiler_once_fastecdsa_is_built(tries, checkout, monkeypatch):
    monkeypatch.setattr(p2p_packages, "_list_missing_build_tools", lambda: ["gcc"])
    (checkout / ".venv/lib/python3.13/site-packages/fastecdsa").mkdir(parents=True)
    tries[1].clear()
    assert p2p_packages.ensure_installed(checkout / ".venv", checkout) == ""


@pytest.mark.parametrize("peer_comes_first", [False, True])
def test_running_site_uses_packages_that_are_installed_later(
    tmp_path, monkeypatch, settings, peer_comes_first
):
    for name in P2P_VARIABLES:
        monkeypatch.delenv(name, raising=False)
    settings.DMS_HOME = home = Home(tmp_path)
    home.create()
    monkeypatch.setattr(p2p_packages, "describe_why_missing", lambda _: "not installed")
    role = SiteRole(home, "127.0.0.1", 0)
    with socket.socket() as listener:
        role.build_recipes({}, {"node_id": "1", "knows_sites": False}, listener)
    if peer_comes_first:
        request_p2p_host()
    assert role.take_deferred_recipe() is None
    assert "not installed" in role.network_words

    monkeypatch.setattr(p2p_packages, "describe_why_missing", lambda _: "")
    if not peer_comes_first:
        assert role.take_deferred_recipe() is None
        request_p2p_host()
    assert role.take_deferred_recipe().name == "network"
    assert role.network_words == ""
