"""An allocation on another site, which serves its log."""

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from django.utils import timezone

from capabilities.rules.refusal import Refusal
from deployments.logs.rules.cursor import SECOND_NS, Cursor, pack_log_pieces
from deployments.models import Allocation, Deployment, Part
from deployments.rules import states
from node.actors.rules.envelope import Envelope
from node.models import Peer
from node.peers.services.peers import upsert_peer
from node.peers.services.remote_nodes import upsert_remote_node
from tests.support.deployments import factories
from tests.support.node.fake_site import FakeSite, make_reachable
from tests.support.node.messaging import LocalSite, create_local_site
from tests.support.rows import create_instance_row
from workers.logs import storage

BEGIN_NS = 1_700_000_000 * SECOND_NS
LINES = [(BEGIN_NS + index * SECOND_NS, 1 + index % 2, b"line %d\n" % index) for index in range(10)]


class LogProvider(FakeSite):
    """Another site that has a log of ten lines and gives three at a time."""

    def __init__(self) -> None:
        super().__init__()
        self.asked: list[tuple[str, dict[str, Any]]] = []
        self.refusal: Refusal | None = None
        self.answer = self.heard

    def heard(self, envelope: Envelope) -> Any:
        payload: Any = envelope.payload()
        what = envelope.behavior.rpartition("/")[2]
        self.asked.append((what, payload))
        if self.refusal is not None:
            raise self.refusal
        if what == "logs":
            return self.part(payload)
        if what == "stats":
            sample = {
                "allocation": "here.one",
                "at": "2020-01-01T00:00:00+00:00",
                "attempt": 1,
                "cpu_percent": 12.5,
            }
            return {"Now": "2020-01-01T00:00:03+00:00", "Samples": [sample, {**sample, "allocation": "x.y"}]}
        return {"OK": True}

    def part(self, payload: dict[str, Any]) -> dict[str, Any]:
        cursor = Cursor.parse(payload["Cursor"])
        cursor.switch_attempt(1)
        begin = cursor.seen_err  # the played site counts lines there
        pieces = [] if payload.get("Tail") == 0 else LINES[begin : begin + 3]
        cursor.seen_err = begin + len(pieces)
        return {
            "Data": pack_log_pieces(pieces),
            "Cursor": str(cursor),
            "EOF": begin + len(pieces) >= len(LINES) or payload.get("Tail") == 0,
            "Attempts": [1],
        }


@pytest.fixture
def here(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[LocalSite]:
    monkeypatch.setattr(storage, "get_logs_root", lambda: tmp_path)
    with create_local_site() as made:
        yield made


@pytest.fixture
def there(here: LocalSite) -> Iterator[LogProvider]:
    with make_reachable(LogProvider()) as other:
        yield other  # type: ignore[misc]


@pytest.fixture
def row(here: LocalSite, there: LogProvider) -> Allocation:
    """An allocation of a running deployment of this site, on a node of that one."""
    peer = upsert_peer(there.record(), Peer.Via.JOINED)
    node = upsert_remote_node(peer, there.key.public.peer_id(), there.actor, {})
    tree = factories.make_ensemble({"one": factories.make_allocation("service")})
    deployment = factories.submit_ensemble(here.node, here.person, tree)
    Deployment.objects.filter(pk=deployment.pk).update(
        status=states.RUNNING, running_at=timezone.now(), attempt=3
    )
    Part.objects.create(deployment=deployment, site=there.did, epoch=3, state=Part.State.ALLOCATED)
    return create_instance_row(
        deployment, node, "here.one", round=3, status="running", attempt=1, execution_id="x-1"
    )
