"""Two hosts that know nothing of each other but that they are on one network; a process of its own in a namespace."""

import sys

from tests.support.node.p2p_hosts import run_hosts
from tests.support.services import wait_for

with run_hosts(mdns=True) as make:
    one, other = make(), make()
    wait_for(lambda: other.peer_id in one.peers() and one.peer_id in other.peers(), timeout_s=30)
    sys.stdout.write("found\n")
