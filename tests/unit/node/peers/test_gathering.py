"""For whom a broadcast is published and answers are gathered: for this site's own people alone."""

from contextlib import ExitStack
from dataclasses import dataclass, field, replace

import pytest

from capabilities.config.numbers import NUMBERS
from capabilities.rules.refusal import Refusal
from node.actors.rules.handle import Handle
from node.p2p.admission import HELLO, REVOCATION
from node.peers.services import broadcasts
from node.peers.services.broadcasts import gather_broadcast_replies
from tests.support.node.fake_p2p_host import FakeP2pHost, install_fake_host
from tests.support.node.messaging import Sender, create_local_site

pytestmark = pytest.mark.django_db


@dataclass
class Asking(FakeP2pHost):
    """A host that nobody answers."""

    asked: list[bytes] = field(default_factory=list)

    def gather(self, envelope: bytes, timeout_s: float) -> bytes:
        self.asked.append(envelope)
        return b"[]"


def test_broadcast_is_published_only_for_users_of_this_site(monkeypatch: pytest.MonkeyPatch) -> None:
    host, own, stranger = Asking({"peers": {}}), Sender(), Sender()
    with create_local_site() as here, install_fake_host(host):

        def broadcast(who: Sender, topic: str = HELLO) -> list[object]:
            # Where it says that it comes from is a claim of whoever sends it.
            sender = replace(Handle.from_key(who.key.public, "user-1"), host=here.handle.host)
            return list(
                gather_broadcast_replies(
                    who.message(None, "/broadcast/hello", {}, topic=topic, sender=sender)
                )
            )

        assert broadcast(stranger) == []
        assert broadcast(own.trusted(), REVOCATION) == []
        assert host.asked == []
        assert broadcast(own) == []
        assert len(host.asked) == 1
        with ExitStack() as stack:
            for _ in range(NUMBERS.broadcasts_at_once // 2):
                stack.enter_context(broadcasts.WAITING.hold_slot((own.did,)))
            with pytest.raises(Refusal, match="DMS_BROADCASTS_AT_ONCE"):
                broadcast(own)
