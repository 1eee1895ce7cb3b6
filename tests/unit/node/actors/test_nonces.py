"""A nonce is accepted once, by whichever process or thread comes first, until its envelope has long expired."""

import threading
import time
from dataclasses import replace

import pytest
from django.db import connections, router

from capabilities.config.numbers import NUMBERS
from capabilities.rules.refusal import Refusal
from node.actors import nonces
from node.actors.rules.handle import Handle
from node.models import SeenNonce
from tests.support.node.messaging import NS, Sender

pytestmark = pytest.mark.postgresql

TO = Handle.from_key(Sender().key.public)


@pytest.mark.django_db(databases=["default", "nonces"])
def test_repeated_nonce_is_refused():
    sender = Sender()
    envelope = sender.message(TO, "/test/echo")
    now = time.time_ns()
    nonces.consume_nonce(envelope, now)
    with pytest.raises(Refusal, match="received before") as caught:
        nonces.consume_nonce(envelope, now)
    assert caught.value.code == "message_replayed"
    assert caught.value.status == 409
    nonces.consume_nonce(sender.message(TO, "/test/echo"), now)
    nonces.consume_nonce(replace(envelope, sender=Handle.from_key(Sender().key.public)), now)


@pytest.mark.django_db(databases=["default", "nonces"])
def test_only_long_expired_nonces_are_purged():
    now = time.time_ns()
    sender = Sender()
    old = sender.message(TO, "/x", now_ns=now - int((NUMBERS.nonce_kept_after_s + 100) * NS))
    new = sender.message(TO, "/x", now_ns=now - 60 * NS)
    nonces.consume_nonce(old, now)
    nonces.consume_nonce(new, now)
    assert nonces.purge_expired_nonces(now) == 1
    assert list(SeenNonce.objects.values_list("key", flat=True)) == [nonces.compute_nonce_key(new)]


@pytest.mark.django_db(transaction=True, databases=["default", "nonces"])
def test_only_one_concurrent_duplicate_is_accepted():
    envelope = Sender().message(TO, "/test/echo")
    start, outcomes = threading.Barrier(6), []

    def copy():
        start.wait()
        try:
            nonces.consume_nonce(envelope, time.time_ns())
            outcomes.append("accepted")
        except Refusal as refusal:
            outcomes.append(refusal.code)
        finally:
            connections.close_all()

    threads = [threading.Thread(target=copy) for _ in range(6)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    assert sorted(outcomes) == ["accepted"] + ["message_replayed"] * 5


@pytest.mark.django_db(transaction=True, databases=["default", "nonces"])
def test_nonces_persist_across_connections():
    envelope = Sender().message(TO, "/test/echo")
    nonces.consume_nonce(envelope, time.time_ns())
    connections[router.db_for_write(SeenNonce)].close()
    with pytest.raises(Refusal, match="received before"):
        nonces.consume_nonce(envelope, time.time_ns())


@pytest.mark.django_db(databases=["default", "nonces"])
def test_possible_replays_are_refused_after_a_restore():
    sender = Sender()
    now = time.time_ns()
    nonces.set_expiry_floor(now + 600 * NS)
    old = sender.message(TO, "/test/echo", now_ns=now)
    with pytest.raises(Refusal, match="restored from a backup") as caught:
        nonces.consume_nonce(old, now)
    assert caught.value.code == "message_before_restore"
    assert caught.value.members["retry_after_s"] == 600
    later = now + 590 * NS
    fresh = sender.message(TO, "/test/echo", now_ns=later)
    nonces.consume_nonce(fresh, later)
    with pytest.raises(Refusal, match="received before"):
        nonces.consume_nonce(fresh, later)
    nonces.purge_expired_nonces(now + int((600 + NUMBERS.nonce_kept_after_s + 1) * NS))
    assert not SeenNonce.objects.filter(key=nonces.FLOOR).exists()
