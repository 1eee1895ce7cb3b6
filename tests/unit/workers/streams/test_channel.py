"""Channels between two processes of a site, over a real Redis."""

import gc
import secrets
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.support.services import wait_for
from workers.streams import channel
from workers.streams.channel import AsyncChannel, Channel, ChannelBrokenError, ChannelClosedError

pytestmark = pytest.mark.ci


@pytest.fixture(autouse=True)
def redis(redis_url: str, settings) -> Iterator[None]:
    settings.REDIS_URL = redis_url
    channel.get_channel_redis.cache_clear()
    yield
    channel.get_channel_redis.cache_clear()


def pair() -> tuple[Channel, Channel]:
    name = secrets.token_hex(8)
    return Channel(name, serves=False), Channel(name, serves=True)


def test_messages_sent_before_close_arrive_in_order() -> None:
    asking, serving = pair()
    for message in (b"\xff", "text", b""):
        serving.send(message)
    serving.close()
    assert [asking.recv(), asking.recv(), asking.recv()] == [b"\xff", "text", b""]
    with pytest.raises(ChannelClosedError, match="has closed it"):
        asking.recv()


def test_sender_blocks_on_a_slow_reader_and_fails_when_it_leaves() -> None:
    asking, serving = pair()
    with ThreadPoolExecutor(1) as thread:
        flood = thread.submit(lambda: [serving.send(b"x") for _ in range(1_000)])
        wait_for(
            lambda: channel.get_channel_redis().llen(asking.inbox) == channel.WAITING_MAX,
            what="a full channel",
        )
        assert not flood.done()
        asking.close()
        assert isinstance(flood.exception(10), ChannelBrokenError)


def test_a_side_whose_process_has_died_is_noticed_after_its_last_message() -> None:
    asking, serving = pair()
    serving.send("last")
    channel.get_channel_redis().delete(serving.presence)
    assert asking.recv() == "last"
    with pytest.raises(ChannelBrokenError, match="is gone"):
        asking.recv()


def test_receive_waits_for_a_late_node_until_the_deadline() -> None:
    asking = Channel(secrets.token_hex(8), serves=False)
    with pytest.raises(TimeoutError):
        asking.recv(0.1)
    asking.due_at = 1.0
    with pytest.raises(ChannelBrokenError, match="has not answered"):
        asking.recv()


def test_only_a_channel_in_use_has_its_expiry_renewed() -> None:
    held, dropped = pair()
    keys = held.presence, dropped.presence
    del dropped
    gc.collect()
    for key in keys:
        channel.get_channel_redis().expire(key, 100)
    wait_for(lambda: channel.get_channel_redis().ttl(keys[0]) <= channel.EXPIRY_S, what="a renewal")
    assert channel.get_channel_redis().ttl(keys[1]) > channel.EXPIRY_S


async def test_async_and_threaded_ends_exchange_messages() -> None:
    asking, serving = pair()
    carrier = AsyncChannel(serving)
    asking.send(b"there")
    await carrier.send("back")
    assert (await carrier.receive(), asking.recv()) == (b"there", "back")
    asking.close()
    assert await carrier.receive() is None
    await carrier.close()
