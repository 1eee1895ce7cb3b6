"""One process and real servers that fall silent, or whose term is over."""

import asyncio
import errno
import socket
from contextlib import closing

import psycopg
import pytest
from django.db import OperationalError
from django.db.utils import ConnectionHandler
from redis import Redis

from dmsweb import settings
from dmsweb.launch.hosts.elector import END_FORMER
from dmsweb.sockets.layer import ChannelLayer
from tests.support.services import find_free_port, run_postgres, run_redis


@pytest.fixture(scope="module")
def url():
    with run_postgres(port=find_free_port()) as address:
        yield address


def connection_to(monkeypatch, url):
    monkeypatch.setenv("DATABASE_URL", url)
    return closing(ConnectionHandler(settings._build_databases())["default"])


def test_only_the_first_connection_waits_for_a_silent_server(url, monkeypatch, django_db_blocker):
    with socket.create_server(("127.0.0.1", 0)) as silent, django_db_blocker.unblock():
        both = url.replace("@", f"@127.0.0.1:{silent.getsockname()[1]},")
        for _ in range(3):
            with connection_to(monkeypatch, both) as connection:
                connection.ensure_connection()
        silent.setblocking(False)
        silent.accept()[0].close()
        with pytest.raises(BlockingIOError):
            silent.accept()


def test_a_former_leader_loses_its_sessions_and_gets_no_new_ones(url, monkeypatch, django_db_blocker):
    monkeypatch.setenv("DMS_TERM", "4")
    with psycopg.connect(url, autocommit=True) as elector, django_db_blocker.unblock():
        elector.execute("CREATE TABLE node_leadership AS SELECT 4 AS term")
        with connection_to(monkeypatch, url) as former:
            former.cursor().execute("SELECT 1")
            assert elector.execute(END_FORMER, [3]).fetchall() == []  # a leader that was frozen
            assert elector.execute(END_FORMER, [4]).fetchall() == []
            elector.execute("UPDATE node_leadership SET term = 5")
            assert elector.execute(END_FORMER, [5]).fetchall() == [(True,)]
            with pytest.raises(OperationalError, match="terminating connection"):
                former.cursor().execute("SELECT pg_sleep(10)")
        with connection_to(monkeypatch, url) as former, pytest.raises(OperationalError, match="another host"):
            former.cursor()


def test_a_subscription_whose_socket_has_timed_out_connects_again(tmp_path):
    port = find_free_port()

    async def heard():
        layer = ChannelLayer(f"redis://127.0.0.1:{port}/0", "test")
        channel = await layer.new_channel()
        await layer.group_add("pages", channel)
        # The kernel tells asyncio so after its keepalives. To wait for that takes a namespace and 45 s.
        timeout = TimeoutError(errno.ETIMEDOUT, "Connection timed out")
        layer._get_layer()._shards[0]._pubsub.connection._reader.set_exception(timeout)
        receiving = asyncio.ensure_future(layer.receive(channel))
        async with asyncio.timeout(30):
            while not (await asyncio.wait([receiving], timeout=0.1))[0]:
                await layer.group_send("pages", {"type": "changed"})
        await layer.flush()
        return receiving.result()

    with run_redis(tmp_path) as url, Redis.from_url(url) as control:
        control.config_set("bind", "127.0.0.1")
        control.config_set("port", port)
        assert asyncio.run(heard()) == {"type": "changed"}
