"""A user's broadcast is published by the site, which gathers what other sites answer."""

import json
import time
from dataclasses import replace

import pytest

pytest.importorskip("libp2p")

from capabilities.key.rules.keys import PrivateKey
from dmsweb.api.actor import deliver_posted_envelope
from node.actors.rules.envelope import Envelope
from node.actors.rules.handle import Handle
from tests.support.node.fake_p2p_host import install_fake_host
from tests.support.node.messaging import Sender, create_local_site
from tests.support.node.p2p_hosts import is_gossiping, make_broadcast_token, run_hosts
from tests.support.services import wait_for
from workers.transport.libp2p import Libp2pTransport

pytestmark = [
    pytest.mark.release,
    pytest.mark.usefixtures("short_intervals"),
    pytest.mark.xdist_group("libp2p"),
    pytest.mark.django_db(transaction=True, databases=["default", "nonces"]),
]


def asked(key: PrivateKey, host: str, timeout_s: float = 20.0) -> bytes:
    """What a user of the site `host` asks everybody."""
    return (
        Sender(key)
        .message(
            None,
            "/broadcast/hello",
            {},
            cont="/public/user/7",
            sender=replace(Handle.from_key(key.public, "user-7"), host=host),
            topic="/nunet/hello",
            capabilities=make_broadcast_token(key),
            timeout_s=timeout_s,
        )
        .to_json()
    )


def test_broadcast_returns_the_reply_and_identity_of_each_site() -> None:
    with create_local_site() as home, run_hosts() as make:
        user = Sender().trusted().key
        here = make(seed=home.key.seed())
        with install_fake_host(Libp2pTransport(here.folder / "s")):  # type: ignore[arg-type]

            def senders(timeout_s: float = 20.0, host: str = here.peer_id) -> list[str]:
                status, body = deliver_posted_envelope("broadcast", asked(user, host, timeout_s), "")
                assert status == 200
                return [Envelope.from_document(one).sender.host for one in json.loads(body)]

            # Nobody else is there: nobody is waited for.
            begin = time.monotonic()
            assert senders() == [here.peer_id]
            alone = time.monotonic()
            others = [make(bootstrap=(here.addresses[0],)) for _ in "ab"]
            wait_for(lambda: all(is_gossiping(here, other) for other in others))
            # How long they take to begin does not count.
            begin += time.monotonic() - alone
            everybody = {here.peer_id, *(other.peer_id for other in others)}
            assert set(senders()) == everybody
            assert time.monotonic() - begin < 20.0
            # Answers are wanted at another host: this one asks nobody for it.
            assert senders(host=others[0].peer_id) == [here.peer_id]
            others[0].silent = True
            # Who answers is late where the machine stands still: then it is asked again.
            wait_for(lambda: set(senders(timeout_s=2.0)) == everybody - {others[0].peer_id})
