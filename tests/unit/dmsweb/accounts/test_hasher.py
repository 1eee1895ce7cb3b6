"""Password hashes: their cost, their turn, and that older ones still open and are replaced."""

import os
import signal
import subprocess
import threading
import time
from dataclasses import replace

import pytest
from argon2 import PasswordHasher, extract_parameters
from django.contrib.auth import authenticate
from django.contrib.auth.hashers import Argon2PasswordHasher, check_password, make_password

from capabilities.config.numbers import NUMBERS
from capabilities.rules.refusal import Refusal
from dmsweb.accounts.password import hasher
from dmsweb.accounts.password.hasher import Hasher, HashProcess, count_hash_slots, run_hash_request
from tests.support.web.people import PASSWORD

pytestmark = pytest.mark.ci

# The least that OWASP asks for Argon2id, in KiB, for each number of passes.
LEAST = {1: 47_104, 2: 19_456, 3: 12_288, 4: 9_216, 5: 7_168}


@pytest.fixture
def ours(settings, monkeypatch):
    """Hash as the site does; tests elsewhere hash cheaply. What gives way to all else may take long beside them."""
    monkeypatch.setattr(hasher, "NUMBERS", replace(NUMBERS, password_wait_s=60.0))
    settings.PASSWORD_HASHERS = ["dmsweb.accounts.password.hasher.Hasher"]


def test_hash_cost_uses_one_core_and_meets_the_owasp_minimum(ours):
    cost = extract_parameters(make_password(PASSWORD).removeprefix("argon2"))
    assert cost.parallelism == 1
    assert cost.memory_cost >= LEAST[cost.time_cost]


def test_settings_make_the_hasher_the_default():
    from dmsweb import settings

    assert settings.PASSWORD_HASHERS[0] == f"{Hasher.__module__}.{Hasher.__name__}"


def test_hash_of_an_earlier_release_is_accepted_and_upgraded_at_login(ours, people):
    people.bob.password = Argon2PasswordHasher().encode(PASSWORD, "s" * 22)
    people.bob.save()
    assert "p=8" in people.bob.password
    assert authenticate(username="bob", password="wrong") is None
    people.bob.refresh_from_db()
    assert "p=8" in people.bob.password
    assert authenticate(username="bob", password=PASSWORD) == people.bob
    people.bob.refresh_from_db()
    assert "p=1" in people.bob.password
    assert authenticate(username="bob", password=PASSWORD) == people.bob


def process_of(helper: HashProcess) -> subprocess.Popen[bytes]:
    assert helper._process is not None
    return helper._process


def test_hashing_process_runs_at_lower_priority(ours):
    before = os.getpriority(os.PRIO_PROCESS, 0)
    make_password(PASSWORD)
    helper = hasher._get_helper_pool().get()
    hasher._get_helper_pool().put(helper)
    assert os.getpriority(os.PRIO_PROCESS, process_of(helper).pid) == min(19, before + NUMBERS.password_nice)
    assert os.getpriority(os.PRIO_PROCESS, 0) == before
    assert os.getsid(process_of(helper).pid) == os.getsid(0), "a nice value counts only within a session"
    assert os.getpgid(process_of(helper).pid) != os.getpgid(0), "Ctrl-C must not reach the helper"


def test_hashing_is_refused_when_all_slots_are_busy(ours, monkeypatch):
    encoded = make_password(PASSWORD)
    busy = [hasher._get_helper_pool().get() for _ in range(count_hash_slots())]
    try:
        monkeypatch.setattr(hasher, "NUMBERS", replace(NUMBERS, password_wait_s=0.05))
        with pytest.raises(Refusal) as caught:
            check_password(PASSWORD, encoded)
        assert (caught.value.code, caught.value.status) == ("too_many_logins", 429)
        assert caught.value.members["retry_after_s"] >= 1
    finally:
        for helper in busy:
            hasher._get_helper_pool().put(helper)
    monkeypatch.undo()
    assert 1 <= count_hash_slots() <= max(1, (os.cpu_count() or 1) // 2)


def test_request_beyond_the_hash_queue_limit_is_refused_without_waiting(ours, monkeypatch):
    monkeypatch.setattr(hasher, "_queue_slots", threading.Semaphore(0))
    with pytest.raises(Refusal, match="too many passwords"):
        make_password(PASSWORD)


def test_dead_hash_process_is_replaced_and_a_hanging_one_is_killed(ours):
    helper = HashProcess()
    asked = {"secret": PASSWORD, "salt": "s" * 16, "passes": 1, "memory_kib": 64}
    first = helper.send_request(asked, time.monotonic() + 10)
    before = process_of(helper)
    before.kill()
    before.wait()
    assert helper.send_request(asked, time.monotonic() + 10) == first
    hanging = process_of(helper)
    hanging.send_signal(signal.SIGSTOP)
    with pytest.raises(TimeoutError):
        helper.send_request(asked, time.monotonic() + 0.05)
    assert hanging.returncode == -signal.SIGKILL
    assert helper.send_request(asked, time.monotonic() + 10) == first
    helper.kill()


def test_idle_hash_process_exits(monkeypatch):
    monkeypatch.setattr(hasher, "NUMBERS", replace(NUMBERS, password_helper_idle_s=0.0))
    assert hasher._start_helper_process().wait(10) == 0


def test_hash_process_exits_with_its_parent():
    helper = hasher._start_helper_process()
    assert helper.stdin is not None
    helper.stdin.close()
    assert helper.wait(10) == 0


def test_hashes_are_compatible_with_the_argon2_library(ours):
    encoded = make_password(PASSWORD)
    assert PasswordHasher().verify(encoded.removeprefix("argon2"), PASSWORD)
    assert check_password(PASSWORD, encoded)
    assert not check_password(PASSWORD + "!", encoded)
    assert check_password("pässwörd \n\0 ☃", make_password("pässwörd \n\0 ☃"))


def test_unknown_user_name_costs_one_hash_like_a_wrong_password(ours, people, monkeypatch):
    people.bob.set_password(PASSWORD)
    people.bob.save()
    people.charlie.set_unusable_password()
    people.charlie.save()
    costs = []

    def counted(work):
        costs.append(work)
        return run_hash_request(work)

    monkeypatch.setattr(hasher, "run_hash_request", counted)
    for name in ("bob", "charlie", "nobody"):
        costs.clear()
        assert authenticate(username=name, password="wrong") is None
        assert len(costs) == 1, name
