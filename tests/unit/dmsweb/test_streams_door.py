"""The provider's doors to one allocation of another site's ensemble: for its orchestrator, and for nobody else."""

import random
from typing import Any

import pytest
from asgiref.sync import sync_to_async
from django.utils import timezone

from capabilities.config.numbers import NUMBERS
from capabilities.key.rules.did import encode_did_key
from capabilities.key.rules.keys import PrivateKey
from capabilities.models import AuditEntry, Identity
from capabilities.rules.refusal import Refusal
from capabilities.services import ensure_peer_identity
from deployments.logs.rules.cursor import SECOND_NS, Cursor, unpack_log_pieces
from deployments.logs.rules.text import LogPiece
from deployments.models import Allocation, AllocationSample, ExecSession
from deployments.remote.services.grants import grant_ensemble_access, revoke_ensemble_access
from deployments.worker_interfaces import WORKER_INTERFACES, LogChunk
from dmsweb.asgi import application
from node.actors.invocation import invoke
from tests.support.web.exec_socket import receive_message
from tests.support.web.guest_streams import ask_allocation, create_guest_allocation
from tests.support.web.socket_client import PATIENCE_S, Socket

pytestmark = [pytest.mark.ci, pytest.mark.django_db(transaction=True), pytest.mark.asyncio]


class Log:
    """A log of many pieces that hardly compress."""

    def __init__(self, pieces: int) -> None:
        self.pieces = [(SECOND_NS * (index + 1), 1, bytes_of(index)) for index in range(pieces)]
        self.waits: list[float] = []

    def attempts(self, allocation_id: str) -> list[int]:
        return [1]

    def part(
        self, allocation_id: str, query: Any, cursor: Cursor, *, most_bytes: int, wait_s: float
    ) -> LogChunk:
        self.waits.append(wait_s)
        cursor.switch_attempt(1)
        begin = cursor.seen_err  # counts pieces there
        found: list[LogPiece] = []
        size = 0
        for piece in self.pieces[begin:]:
            if found and size + len(piece[2]) > most_bytes:
                break
            found.append(piece)
            size += len(piece[2])
        cursor.seen_err += len(found)
        return LogChunk(found, end=cursor.seen_err >= len(self.pieces))


def bytes_of(index: int) -> bytes:
    return random.Random(index).randbytes(60_000)


def refused(who: Identity, row: Allocation, what: str, **payload: Any) -> Refusal:
    with pytest.raises(Refusal) as caught:
        ask_allocation(who, row, what, **payload)
    return caught.value


async def test_only_the_orchestrator_may_invoke_allocation_behaviors(people, source, monkeypatch):
    def check():
        monkeypatch.setattr(WORKER_INTERFACES, "logs", Log(1))
        who, row = create_guest_allocation(people)
        other = ensure_peer_identity(encode_did_key(PrivateKey.generate().public))
        for what in ("logs", "restart", "shutdown", "exec"):
            refusal = refused(other, row, what)
            assert (refusal.status, refusal.code) == (403, "not_authorized"), what
            assert refused(who, row, what, Epoch=1).code == "stale_epoch"
            assert refused(who, row, what, AllocName="here.other").code == "not_found"
        # A right at the ensemble alone makes nobody its orchestrator.
        grant_ensemble_access(other.did, row.deployment_id)
        assert refused(other, row, "logs").code == "not_found"
        assert ask_allocation(who, row, "logs")["EOF"] is True
        revoke_ensemble_access(who.did, row.deployment_id)
        assert refused(who, row, "logs").code == "not_authorized"

    await sync_to_async(check)()


async def test_log_is_split_into_parts_that_fit_a_message(people, monkeypatch):
    def check():
        log = Log(40)
        monkeypatch.setattr(WORKER_INTERFACES, "logs", log)
        who, row = create_guest_allocation(people)
        found, cursor, end, parts = [], "", False, 0
        while not end:
            said = ask_allocation(who, row, "logs", Cursor=cursor)
            assert len(said["Data"]) <= NUMBERS.stream_part_bytes
            found += unpack_log_pieces(said["Data"], 1 << 23)
            cursor, end, parts = said["Cursor"], said["EOF"], parts + 1
        assert found == log.pieces
        assert parts > 4
        assert refused(who, row, "logs", Cursor="7").code == "invalid_request"
        ask_allocation(who, row, "logs", Follow=True, Cursor=cursor)
        assert log.waits[-1] == NUMBERS.stream_wait_s

    await sync_to_async(check)()


async def test_restart_stop_and_usage_requests_are_executed_and_recorded(people):
    def check():
        who, row = create_guest_allocation(people)
        AllocationSample.objects.create(allocation=row, at=timezone.now(), cpu_percent=5.0, pids=3)
        AllocationSample.objects.create(allocation=row, at=timezone.now(), cpu_percent=7.0, pids=3)
        path = f"/dms/ensemble/{row.deployment_id}/allocation/stats"
        said = invoke(identity=who, path=path, payload={"Epoch": 2}, source="peer").wire()
        (sample,) = said["Samples"]
        assert (sample["allocation"], sample["cpu_percent"], sample["pids"]) == ("here.hello", 7.0, 3)
        assert ask_allocation(who, row, "restart") == {"OK": True}
        row.refresh_from_db()
        assert (row.stopping, row.restart_why != "") == (True, True)
        assert ask_allocation(who, row, "shutdown") == {"OK": True}
        row.refresh_from_db()
        assert (row.stopping, row.restart_why) == (True, "")
        noted = AuditEntry.objects.filter(path__endswith="/shutdown", outcome="allowed")
        assert noted.get().actor == who.did

    await sync_to_async(check)()


def socket(path: str) -> Socket:
    return Socket(application, path, [(b"host", b"localhost"), (b"origin", b"http://localhost")])


async def test_ticket_for_reading_files_leaves_the_audit_entry_to_its_session(people, source):
    who, row = await sync_to_async(create_guest_allocation)(people)
    for work in ("look", "read", "delete"):
        await sync_to_async(ask_allocation)(who, row, "exec", Command=["/out"], Files=work)
    entry = await AuditEntry.objects.aget(path__endswith="/exec")
    assert entry.request["Files"] == "delete"


async def test_exec_ticket_of_a_site_works_once_and_only_while_its_right_lasts(people, source, numbers):
    numbers(exec_recheck_s=0.05)
    who, row = await sync_to_async(create_guest_allocation)(people)
    said = await sync_to_async(ask_allocation)(who, row, "exec", Command=["sh"])
    assert said["Path"].startswith("/ws/site/exec/")
    # A person's door takes no ticket of a site's.
    stranger = socket(said["Path"].replace("/site", ""))
    assert not await stranger.connect()
    opened = socket(said["Path"])
    assert await opened.connect()
    assert "started" in await receive_message(opened)
    assert not await socket(said["Path"]).connect()
    source.opened[-1].terminal.output.put(("stdout", b"out"))
    assert await receive_message(opened) == b"out"
    await sync_to_async(revoke_ensemble_access)(who.did, row.deployment_id)
    problem = (await receive_message(opened))["error"]
    assert problem["type"].endswith("not_authorized")
    assert f"/dms/ensemble/{row.deployment_id}/allocation/exec" in problem["detail"]
    assert await receive_message(opened) == "closed"
    await opened.wait(PATIENCE_S)
    session = await sync_to_async(ExecSession.objects.get)()
    assert (session.reason, session.source) == ("not_authorized", "peer")
    assert source.opened[-1].terminal.closed.is_set()
