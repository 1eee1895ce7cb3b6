"""The site's cache on a real Redis: what it stores, and what it does while Redis is away."""

import pickle
import runpy
import socket
from dataclasses import replace

import pytest
import redis
from django.core.cache import caches

from capabilities.config.numbers import NUMBERS
from tests.support.require import ROOT
from tests.support.services import run_redis, wait_for
from tests.support.web.people import PASSWORD

pytestmark = pytest.mark.ci


@pytest.fixture
def cache_at(settings, monkeypatch):
    """Give a function that makes the cache what the site's settings say for a REDIS_URL."""
    monkeypatch.setattr("dmsweb.cache.NUMBERS", replace(NUMBERS, cache_retry_s=0.2))

    def at(url):
        monkeypatch.setenv("REDIS_URL", url)
        settings.CACHES = runpy.run_path(str(ROOT / "dmsweb" / "settings.py"))["CACHES"]
        return caches["default"]

    return at


def test_a_pickle_that_somebody_puts_into_redis_is_not_loaded(cache_at, redis_url):
    cache, client = cache_at(redis_url), redis.Redis.from_url(redis_url)
    cache.set("times", [1.5, 2])
    assert client.get(cache.make_key("times")) == b"[1.5,2]"
    client.set(cache.make_key("times"), pickle.dumps([3]))
    assert (cache.get("times", []), cache.get_many(["times"])) == ([], {})


def test_clearing_the_cache_keeps_task_queues(cache_at, redis_url):
    cache, client = cache_at(redis_url), redis.Redis.from_url(redis_url)
    client.rpush("a queue", "a task")
    assert cache.add("count", 1)
    assert cache.incr("count") == 2
    cache.clear()
    assert (cache.get("count"), client.lpop("a queue")) == (None, b"a task")


def test_the_backends_of_many_requests_share_a_connection(cache_at, redis_url):
    client = redis.Redis.from_url(redis_url)
    cache_at(redis_url).get("key")
    before = client.info("stats")["total_connections_received"]
    for _ in range(5):
        caches.create_connection("default").get("key")
    assert client.info("stats")["total_connections_received"] == before


def test_redis_password_may_contain_a_comma(cache_at, tmp_path):
    with run_redis(tmp_path) as url:
        client = redis.Redis.from_url(url)
        client.config_set("requirepass", "a,b")
        cache = cache_at(url.replace("unix://", "unix://:a,b@"))
        cache.set("key", 1)
        assert client.get(cache.make_key("key")) == b"1"


def test_cache_falls_back_to_local_counts_until_redis_is_back(cache_at, tmp_path):
    with run_redis(tmp_path) as url:
        cache = cache_at(url)
        cache.set("attempts", [1])
        assert cache.add("used-code", True)
    assert cache.get("attempts") == [1]
    assert not cache.add("used-code", True)
    cache.set_many({"attempts": [1, 2]})
    assert cache.get_many(["attempts"]) == {"attempts": [1, 2]}
    with run_redis(tmp_path):
        redis.Redis.from_url(url).set(cache.make_key("attempts"), "[7]")
        wait_for(lambda: cache.get("attempts") == [7], what="the cache to use Redis again")


def test_a_full_redis_fails_no_write(cache_at, tmp_path):
    with run_redis(tmp_path) as url:
        redis.Redis.from_url(url).config_set("maxmemory", 1)
        assert [cache_at(url).add("lock", True) for _ in range(2)] == [True, False]


def test_only_the_first_call_waits_for_a_silent_redis(cache_at, tmp_path, monkeypatch):
    monkeypatch.setattr("dmsweb.cache.NUMBERS", replace(NUMBERS, cache_retry_s=600.0))
    with socket.socket(socket.AF_UNIX) as silent:
        silent.bind(str(tmp_path / "silent"))
        silent.listen()
        cache = cache_at(f"unix://{tmp_path}/silent")
        assert [cache.get("key", 0) for _ in range(5)] == [0] * 5
        silent.setblocking(False)
        silent.accept()[0].close()
        with pytest.raises(BlockingIOError):
            silent.accept()


def test_login_and_failed_attempt_limits_work_without_redis(cache_at, tmp_path, client, people):
    cache_at(f"unix://{tmp_path}/none")

    def status(name, password):
        return client.post("/login/", {"login": name, "password": password}).status_code

    for _ in range(5):
        assert status("alice", "wrong") != 302
    assert status("alice", PASSWORD) != 302
    assert status("bob", PASSWORD) == 302
