"""Who asks everybody for an answer gets one of each site, within bounds, and nobody else does."""

from dataclasses import replace

import pytest

pytest.importorskip("libp2p")

from capabilities.config.numbers import NUMBERS
from node.actors.rules.envelope import Envelope
from tests.support.node.p2p_hosts import RunningHost, is_gossiping, run_hosts
from tests.support.services import wait_for

replying = pytest.importorskip("workers.p2p.loop.broadcast_replies")
pytestmark = [pytest.mark.ci, pytest.mark.xdist_group("libp2p"), pytest.mark.usefixtures("short_intervals")]


def unanswered(host: RunningHost) -> int:
    counts = host.look("counts")
    return sum(count for _, what, count in counts if what == "unanswered")


def test_each_site_replies_to_a_broadcast_only_to_its_sender() -> None:
    with run_hosts() as make:
        here = make()
        others = [make(bootstrap=(here.addresses[0],)) for _ in "ab"]
        wait_for(lambda: all(is_gossiping(here, other) for other in others))
        asked = Envelope.parse(here.broadcast(reply=True))
        here.publish(asked.topic, asked.to_json())
        wait_for(lambda: len(here.seen) == len(others), what="an answer of each")
        assert {reply.sender.host for reply in here.seen} == {other.peer_id for other in others}
        assert {(reply.behavior, reply.to) for reply in here.seen} == {(asked.reply_to, here.handle)}
        assert not any(other.seen for other in others)


@pytest.mark.parametrize("few", [{"p2p_gossip_replies_burst": 2}, {"p2p_gossip_replies_of_all": 0}])
def test_broadcast_replies_beyond_the_limits_are_dropped_and_counted(
    monkeypatch: pytest.MonkeyPatch, few: dict[str, int]
) -> None:
    monkeypatch.setattr(replying, "NUMBERS", replace(NUMBERS, p2p_gossip_replies_per_s=0.001, **few))
    with run_hosts() as make:
        here = make()
        there = make(bootstrap=(here.addresses[0],))
        wait_for(lambda: is_gossiping(here, there))
        for _ in range(5):
            here.publish("/nunet/hello", here.broadcast(reply=True))
        answers = few.get("p2p_gossip_replies_burst", 0)
        wait_for(lambda: (len(here.seen), unanswered(there)) == (answers, 5 - answers))
