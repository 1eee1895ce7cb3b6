"""The site is told when what it shows of its peers has changed."""

import pytest

pytest.importorskip("libp2p")

from tests.support.node.p2p_hosts import run_hosts
from tests.support.services import wait_for

pytestmark = [pytest.mark.ci, pytest.mark.xdist_group("libp2p"), pytest.mark.usefixtures("short_intervals")]


def test_site_is_notified_of_new_connections_and_refusals():
    with run_hosts() as make:
        here, there = make(), make()
        here.send_envelope(there.addresses[0], here.envelope(there.handle))
        wait_for(lambda: here.changes and there.changes, timeout_s=20, what="the connection to be told")

        def refused() -> int:
            counts = there.look("counts")
            return sum(count for _, what, count in counts if what == "format")

        wait_for(
            lambda: "/nunet/hello" in there.peers().get(here.peer_id, {}).get("topics", ()),
            timeout_s=20,
            what="the topic to be known",
        )
        before = there.changes

        def sent() -> int:
            here.publish("/nunet/hello", b"no envelope")
            return refused()

        wait_for(sent, timeout_s=20, what="a refusal to be counted")
        wait_for(lambda: there.changes > before, timeout_s=20, what="the refusal to be told")
