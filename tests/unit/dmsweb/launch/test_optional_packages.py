"""The network's packages: where they cannot be built a site goes on without, says why, and tries again."""

from __future__ import annotations

import os

import pytest

from dmsweb.launch import optional
from dmsweb.launch.doctor import network
from dmsweb.launch.environment import SetUpFault


@pytest.fixture
def tries(monkeypatch):
    """Count how often pip is asked; it fails while there is a reason in the list."""
    seen: list[str] = []

    def ensure(folder, checkout, lock):
        seen.append(lock)
        if reasons:
            raise SetUpFault(reasons[0])
        return True

    reasons = ["installing the packages failed:\n  no gmp.h"]
    monkeypatch.setattr(optional, "ensure", ensure)
    monkeypatch.setenv("DMS_P2P", "on")
    return seen, reasons


@pytest.fixture
def checkout(tmp_path):
    (tmp_path / optional.LOCK).parent.mkdir()
    (tmp_path / optional.LOCK).write_text("libp2p==0.8.1\n")
    (tmp_path / ".venv").mkdir()
    return tmp_path


def test_a_failure_is_kept_with_its_reason_and_not_repeated_at_each_start(tries, checkout, capsys):
    folder = checkout / ".venv"
    assert "no gmp.h" in optional.network_ensure(folder, checkout)
    assert "only HTTPS" in capsys.readouterr().err
    assert "no gmp.h" in optional.network_ensure(folder, checkout)
    assert (len(tries[0]), capsys.readouterr().err) == (1, "")
    assert "no gmp.h" in optional.missing(checkout)


def test_it_is_tried_again_when_the_lock_or_what_compiling_takes_has_changed(tries, checkout, monkeypatch):
    folder = checkout / ".venv"
    optional.network_ensure(folder, checkout)
    (checkout / optional.LOCK).write_text("libp2p==0.8.2\n")
    optional.network_ensure(folder, checkout)
    monkeypatch.setattr("shutil.which", lambda name: None)
    tries[1].clear()
    assert optional.network_ensure(folder, checkout) == ""
    assert len(tries[0]) == 3
    assert not optional.failed_file(folder).exists()


def test_what_failed_for_another_reason_is_tried_again_after_a_while(tries, checkout, monkeypatch):
    folder = checkout / ".venv"
    lacking = ["Python.h"]
    monkeypatch.setattr(optional, "_lacking", lambda: lacking)
    optional.network_ensure(folder, checkout)
    os.utime(optional.failed_file(folder), (0, 0))
    optional.network_ensure(folder, checkout)
    assert len(tries[0]) == 1
    lacking.clear()
    for _ in range(2):
        optional.network_ensure(folder, checkout)
        assert len(tries[0]) == 2
    os.utime(optional.failed_file(folder), (0, 0))
    optional.network_ensure(folder, checkout, again=False)
    assert len(tries[0]) == 2
    tries[1].clear()
    assert optional.network_ensure(folder, checkout) == ""
    assert len(tries[0]) == 3


def test_nothing_is_installed_where_the_network_is_off(tries, checkout, monkeypatch):
    monkeypatch.setenv("DMS_P2P", "off")
    assert optional.network_ensure(checkout / ".venv", checkout) == ""
    assert tries[0] == []
    assert "off" in network.packages().detail


def test_doctor_says_what_a_lack_costs_and_how_to_mend_it(tries, checkout, monkeypatch):
    monkeypatch.setattr(network, "ROOT", checkout)
    assert network.packages().ok is False
    optional.network_ensure(checkout / ".venv", checkout)
    check = network.packages()
    assert "no gmp.h" in check.detail
    assert "only HTTPS" in check.cost
    assert "libgmp-dev" in check.hint
