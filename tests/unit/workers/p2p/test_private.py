"""A private network: who has its key connects and gossips; another key or none is refused, with the step said."""

from concurrent.futures import ThreadPoolExecutor

import pytest

pytest.importorskip("libp2p")

from node.actors.rules.envelope import Envelope
from node.peers.rules.delivery import Unreachable
from tests.support.node.p2p_hosts import is_gossiping, run_hosts
from tests.support.services import wait_for

pytestmark = [
    pytest.mark.release,
    pytest.mark.xdist_group("libp2p"),
    pytest.mark.usefixtures("short_intervals"),
]
KEY, ANOTHER = "a1" * 32, "b2" * 32


def assert_refused(here, there):
    with pytest.raises(Unreachable) as fault:
        here.send_envelope(there.addresses[0], here.envelope(there.handle), connect_s=3.0)
    assert (fault.value.step, fault.value.again) == ("tls", True), fault.value.detail
    assert "swarm.key" in fault.value.detail
    assert there.peer_id not in here.peers()


def test_only_hosts_with_the_same_swarm_key_can_connect_and_gossip():
    with run_hosts() as make:
        one = make(psk=KEY, tcp_alone=True)
        two = make(psk=KEY, tcp_alone=True, bootstrap=(one.addresses[0],))
        wait_for(lambda: is_gossiping(one, two))
        Envelope.parse(one.send_envelope(two.addresses[0], one.envelope(two.handle))).verify()
        two.publish("/nunet/hello", two.broadcast())
        wait_for(lambda: one.gossiped)

        # Some refusals take the whole timeout, so all are tried at once.
        strangers = [make(tcp_alone=True, **key) for key in ({"psk": ANOTHER}, {}) for _ in range(2)]
        attempts = [
            *((stranger, one) for stranger in strangers[::2]),
            *((one, stranger) for stranger in strangers[1::2]),
        ]
        with ThreadPoolExecutor(len(attempts)) as pool:
            list(pool.map(lambda hosts: assert_refused(*hosts), attempts))
