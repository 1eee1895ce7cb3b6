"""Commands inside allocations: the door, its tickets, and the socket that carries them, with a terminal of the test's.

Real containers and sandboxes are in tests/integration/test_terminals.py and tests/e2e/test_exec.py.
"""

import asyncio
import threading
from datetime import timedelta
from types import SimpleNamespace
from unittest import mock

import pytest
from asgiref.sync import sync_to_async
from django.utils import timezone

from capabilities.models import AuditEntry, Token
from capabilities.rules.refusal import Refusal
from capabilities.rules.statements import PlainText
from capabilities.services import revoke_issued_token
from deployments.exec.rules import SshCommand
from deployments.exec.services import EXEC, close_exec_session, create_exec_session, open_exec_session
from deployments.models import Allocation, ExecSession, SshLogin
from deployments.services.stop import request_deployment_stop
from deployments.worker_interfaces import ExecCommand, OpenFailedError
from dmsweb.accounts.models import ApiToken
from dmsweb.accounts.services import set_user_active, set_user_password
from dmsweb.accounts.token.services import create_api_token, revoke_api_token
from dmsweb.asgi import application
from dmsweb.pages.audit import describe_audit_entries
from dmsweb.sockets import terminal as door_of_sockets
from node.actors.invocation import invoke
from tests.support.services import wait_for
from tests.support.web.exec_socket import FakeTerminalSource, create_running_instance, receive_message
from tests.support.web.socket_client import PATIENCE_S, Socket, format_cookies
from workers.exec import terminals
from workers.exec.ssh_logins import end_revoked_ssh_logins

pytestmark = [pytest.mark.ci, pytest.mark.django_db(transaction=True), pytest.mark.asyncio]
SSH = list(SshCommand("train").argv)
HERE = (b"origin", b"http://localhost")


def ask(people, allocation, name="bob", **payload):
    asked = {"EnsembleID": allocation.deployment_id, "Command": ["sh", "-c", "echo 'a\nb'"]} | payload
    return invoke(identity=people.identity(name), path=EXEC, payload=asked, source="cli", remote_addr="::1")


def socket(path, *, client=None, token="", origin=HERE):
    headers = [(b"host", b"localhost")] + ([origin] if origin else [])
    if client is not None:
        headers.append((b"cookie", format_cookies(client).encode()))
    if token:
        headers.append((b"authorization", f"Bearer {token}".encode()))
    return Socket(application, path, headers)


@pytest.fixture
async def session(people, source):
    """An allocation of bob's, and a way to open a socket with a fresh ticket as bob."""
    allocation = await sync_to_async(create_running_instance)(people)
    client = await sync_to_async(people.client)("bob")

    async def begin(query="", **payload):
        answer = await sync_to_async(ask)(people, allocation, **payload)
        opened = socket(f"/ws/exec/{answer.ticket}/{query}", client=client)
        assert await opened.connect()
        started = await receive_message(opened)
        assert started["started"]["allocation"] == "here.hello"
        return opened, source.opened[-1].terminal

    return SimpleNamespace(allocation=allocation, begin=begin, client=client)


def refusal_of(people, allocation, name, **payload):
    with pytest.raises(Refusal) as caught:
        ask(people, allocation, name, **payload)
    return caught.value


async def test_invalid_exec_requests_are_refused_with_specific_errors(people, source):
    def check():
        allocation = create_running_instance(people)
        assert refusal_of(people, allocation, "charlie").status == 404
        assert refusal_of(people, allocation, "bob", AllocationName="nope").status == 404
        assert refusal_of(people, allocation, "bob", Rows=0).code == "invalid_request"
        assert refusal_of(people, allocation, "bob", Command=["x" * 70_000]).code == "invalid_request"
        Allocation.objects.update(status="pending")
        assert refusal_of(people, allocation, "bob").code == "allocation_not_running"
        for token in Token.objects.filter(subject=people.identity("bob").did):
            revoke_issued_token(token)
        refusal = refusal_of(people, allocation, "bob")
        assert (refusal.status, refusal.members["capability"]) == (403, EXEC)
        refused = AuditEntry.objects.filter(path=EXEC, outcome="refused")
        assert refused.count() == 6

    await sync_to_async(check)()


async def test_exec_sessions_are_limited_per_user_and_site(people, source, numbers):
    def check():
        numbers(exec_sessions_per_user_max=2, exec_sessions_max=4)
        mine, other = create_running_instance(people), create_running_instance(people, "charlie")
        ask(people, mine)
        ask(people, mine)
        refusal = refusal_of(people, mine, "bob")
        assert (refusal.code, refusal.status) == ("too_many_sessions", 429)
        ask(people, other, "charlie")
        assert "your part is 1. The site has 4" in refusal_of(people, other, "charlie").detail
        ExecSession.objects.update(expires_at=timezone.now() - timedelta(seconds=1))
        ask(people, mine)

    await sync_to_async(check)()


async def test_exec_ticket_works_once_before_expiry_and_only_for_its_owner(people, session):
    answer = await sync_to_async(ask)(people, session.allocation)
    path = f"/ws/exec/{answer.ticket}/"
    assert not await socket(path).connect()
    assert not await socket(path, client=session.client, origin=(b"origin", b"http://evil.example")).connect()
    assert not await socket(path, token="nonsense").connect()
    charlie = await sync_to_async(people.client)("charlie")
    for who, lets_in in ((charlie, False), (session.client, True), (session.client, False)):
        opened = socket(path, client=who)
        assert await opened.connect()
        first = await receive_message(opened)
        if lets_in:
            assert "started" in first
            await opened.disconnect()
        else:
            assert first["error"]["type"].endswith("ticket_spent")
            assert await receive_message(opened) == "closed"
    late = await sync_to_async(ask)(people, session.allocation)
    await sync_to_async(ExecSession.objects.update)(expires_at=timezone.now())
    opened = socket(f"/ws/exec/{late.ticket}/", client=session.client)
    assert await opened.connect()
    assert "error" in await receive_message(opened)


@pytest.mark.parametrize("forever", [True, False])
async def test_api_token_opens_an_exec_socket_until_it_is_revoked(people, session, numbers, forever):
    numbers(exec_recheck_s=0.05)
    token = await sync_to_async(create_api_token)(people.bob)
    if forever:
        await sync_to_async(ApiToken.objects.update)(expiry=None)
    answer = await sync_to_async(ask)(people, session.allocation)
    opened = socket(f"/ws/exec/{answer.ticket}/", token=token)
    assert await opened.connect()
    assert "started" in await receive_message(opened)
    assert await opened.receive_nothing(0.3)
    await sync_to_async(ApiToken.objects.all().delete)()
    assert (await receive_message(opened))["error"]["type"].endswith("logged_out")


async def test_input_and_output_are_relayed_and_the_exit_is_recorded(people, session, source):
    opened, played = await session.begin(TTY=False, Rows=30, Columns=90, User="")
    command = source.opened[-1].command
    assert (command.argv, command.rows, command.columns) == (("sh", "-c", "echo 'a\nb'"), 30, 90)
    await opened.send_input({"type": "websocket.receive", "bytes": b"\x00\xffin"})
    assert await receive_message(opened) == {"taken": 4}
    await opened.send({"resize": [50, 132]})
    await opened.send({"signal": "INT"})
    await opened.send({"eof": True})
    played.output.put(("stdout", b"one"))
    played.output.put(("stderr", b"\xfe"))
    played.output.put(("stdout", b"two"))
    said = [await receive_message(opened) for _ in range(5)]
    assert said == [b"one", {"stream": "stderr"}, b"\xfe", {"stream": "stdout"}, b"two"]
    await asyncio.to_thread(wait_for, lambda: len(played.told) == 4, what="all four")
    assert played.told[0] == b"\x00\xffin"
    assert set(played.told[1:]) == {(50, 132), "INT", "eof"}
    played.output.put(None)
    assert await receive_message(opened) == {"exit": 3, "reason": ""}
    assert await receive_message(opened) == "closed"

    def rows():
        ended, asked = AuditEntry.objects.filter(path=EXEC)[:2]
        assert asked.request["Command"][:2] == ["sh", "-c"]
        assert (ended.actor, ended.outcome, ended.source) == (people.identity("bob").did, "allowed", "cli")
        assert ended.reason.startswith("ended: exit code 3 after ")
        (said,) = describe_audit_entries([ended])
        where = f"hello of {session.allocation.deployment.name}"
        assert "".join(part.text for part in said).startswith(f"worked in {where}: sh")
        assert [part.url for part in said if part.url] == [
            f"/deployments/{session.allocation.deployment_id}/"
        ]
        # In full: a line break hides nothing.
        assert ended.request["Command"] == "sh -c 'echo '\"'\"'a\\nb'\"'\"''"
        assert (ended.request["BytesIn"], ended.request["BytesOut"], ended.request["ExitCode"]) == (4, 7, 3)
        event = session.allocation.deployment.events.get(kind="exec")
        assert event.text == "exec by bob in hello: sh"
        row = ExecSession.objects.get()
        assert (row.exit_code, row.reason, row.bytes_out) == (3, "", 7)

    await sync_to_async(rows)()


async def test_repeated_reading_of_files_has_one_audit_entry_an_hour(people, session):
    def count_new_entries(work: str, path: str, person: str = "bob", exit_code: int | None = 0) -> int:
        before, owner = AuditEntry.objects.count(), people.identity(person)
        row, ticket = create_exec_session(
            allocation=session.allocation,
            owner=owner,
            command=ExecCommand(argv=(path,), files=work),
            source="web",
            remote_addr="",
            now=timezone.now(),
        )
        open_exec_session(ticket, owner)
        close_exec_session(row, exit_code=exit_code)
        return AuditEntry.objects.count() - before

    def read_repeatedly() -> None:
        assert [count_new_entries("look", path) for path in ("/out", "/out", "/out/1")] == [1, 0, 0]
        assert [count_new_entries("look", "/none", exit_code=None) for _ in range(2)] == [1, 0]
        assert [count_new_entries("read", path) for path in ("/a", "/a", "/b")] == [1, 0, 1]
        assert count_new_entries("read", "/a", "alice") == 1
        assert [count_new_entries(work, "/a") for work in ("pack", "pack", "delete", "delete")] == [1] * 4
        ExecSession.objects.update(ended_at=timezone.now() - timedelta(hours=1))
        assert count_new_entries("read", "/a") == 1

    with mock.patch.object(timezone, "now", return_value=timezone.now()):  # within one hour of the clock
        await sync_to_async(read_repeatedly)()


@pytest.mark.parametrize("before", [[], ["sh", "-c", 'cd -- "$0" && exec "$@"', "/work"]])
async def test_variable_values_reach_the_command_but_not_the_audit_log(people, session, source, before):
    words = [*before, "env", "PGPASSWORD=hunter2", "B=sealed:hunter2=", "psql", "a=b"]
    await sync_to_async(ask)(people, session.allocation, Command=words)  # a ticket that nobody uses
    opened, played = await session.begin(Command=words)
    assert source.opened[-1].command.argv == tuple(words)
    played.output.put(None)
    assert await receive_message(opened) == {"exit": 3, "reason": ""}

    def rows():
        events = session.allocation.deployment.events.filter(kind="exec")
        assert {event.fields["command"] for event in events} >= {words[0]} and "a=b" not in str(
            list(events.values())
        )
        for kept in (ExecSession.objects.all(), AuditEntry.objects.filter(path=EXEC)):
            texts = [str(row) for row in kept.values()]
            assert texts and all("PGPASSWORD=" in one and "a=b" in one for one in texts)
            assert "hunter2" not in str(texts)
        assert "PGPASSWORD=(removed)" in ExecSession.objects.exclude(opened_at=None).get().command

    await sync_to_async(rows)()


async def test_invalid_message_gets_a_warning_and_the_session_continues(session):
    opened, played = await session.begin()
    nonsense: object
    for nonsense in ({}, [], {"resize": [0, 5]}, {"resize": "x"}, {"resize": [1]}):
        await opened.send(nonsense)
        assert "warning" in await receive_message(opened), nonsense
    await opened.send_input({"type": "websocket.receive", "text": "{"})
    assert "warning" in await receive_message(opened)
    played.output.put(None)
    assert await receive_message(opened) == {"exit": 3, "reason": ""}


async def test_output_pauses_until_the_browser_acknowledges_it(session):
    opened, played = await session.begin("?window=4096")
    for _ in range(20):
        played.output.put(("stdout", b"x" * 1_000))
    for _ in range(5):
        assert len(await receive_message(opened)) == 1_000
    # One piece is in hand, the rest waits outside.
    await asyncio.to_thread(wait_for, lambda: played.output.qsize() == 14, what="the piece in hand")
    assert await opened.receive_nothing(0.3)
    assert played.output.qsize() == 14
    await opened.send({"shown": 5_000})
    for _ in range(5):
        assert len(await receive_message(opened)) == 1_000
    await opened.disconnect()


@pytest.mark.parametrize(("tty", "outcome"), [(True, "allowed"), (False, "failed")])
async def test_disconnect_ends_the_command_and_is_not_a_failure_for_a_terminal(session, tty, outcome):
    opened, played = await session.begin(TTY=tty)
    await opened.disconnect()
    assert played.closed.is_set()
    row = await sync_to_async(ExecSession.objects.get)()
    assert (row.exit_code, row.reason, row.ended_at is None) == (None, "closed", False)
    entry = await AuditEntry.objects.filter(path=EXEC, reason__contains="no exit code, closed").aget()
    assert entry.outcome == outcome


async def test_disconnect_during_startup_ends_the_command(people, session, source, monkeypatch):
    begun, go_on = threading.Event(), threading.Event()
    opening = source.open

    def slow(*arguments):
        begun.set()
        go_on.wait(PATIENCE_S)
        return opening(*arguments)

    monkeypatch.setattr(source, "open", slow)
    answer = await sync_to_async(ask)(people, session.allocation)
    opened = socket(f"/ws/exec/{answer.ticket}/", client=session.client)
    assert await opened.connect()
    assert await asyncio.to_thread(begun.wait, PATIENCE_S)
    await opened.send_input({"type": "websocket.disconnect", "code": 1001})
    assert await opened.receive_nothing(0.2)
    go_on.set()
    await opened.wait(PATIENCE_S)
    assert source.opened[-1].terminal.closed.is_set()
    assert (await ExecSession.objects.aget()).reason == "closed"


async def test_site_shutdown_is_recorded_as_the_end_reason(session):
    opened, played = await session.begin()
    await opened.send_input({"type": "websocket.disconnect", "code": 1012})
    await opened.wait(PATIENCE_S)
    assert played.closed.is_set()
    assert (await sync_to_async(ExecSession.objects.get)()).reason == "site_stopped"


def log_out(people, client):
    client.logout()


def withdraw(people, client):
    for token in Token.objects.filter(subject=people.identity("bob").did):
        revoke_issued_token(token)


def deactivate(people, client):
    set_user_active(people.bob, active=False)


def new_password(people, client):
    set_user_password(people.bob, "another horse battery")


def stop(people, client):
    Allocation.objects.update(status="terminated")


def restart(people, client):
    Allocation.objects.update(execution_id="x-2")


async def written_down():
    """The session's row once its end stands there: the window is told before.

    Looks as a task among others: waiting in the one thread of the database would keep the end from being written.
    """
    async with asyncio.timeout(PATIENCE_S):
        while (row := await ExecSession.objects.exclude(ended_at=None).afirst()) is None:
            await asyncio.sleep(0.05)
    return row


@pytest.mark.parametrize(
    ("act", "word"),
    [
        (log_out, "logged_out"),
        (deactivate, "logged_out"),
        (new_password, "logged_out"),
        (withdraw, "not_authorized"),
        (stop, "allocation_ended"),
        (restart, "allocation_ended"),
    ],
)
async def test_session_ends_when_its_login_or_right_ends(people, session, numbers, act, word):
    numbers(exec_recheck_s=0.05)
    opened, played = await session.begin()
    await sync_to_async(act)(people, session.client)
    assert (await receive_message(opened))["error"]["type"].endswith(word)
    assert await receive_message(opened) == "closed"
    assert await asyncio.to_thread(played.closed.wait, PATIENCE_S)
    row = await written_down()
    assert row.reason == word


async def test_idle_session_times_out(session, numbers):
    numbers(exec_recheck_s=0.05, exec_idle_s=0.1)
    opened, played = await session.begin()
    assert (await receive_message(opened))["error"]["type"].endswith("idle")
    assert await asyncio.to_thread(played.closed.wait, PATIENCE_S)


async def test_empty_input_does_not_count_as_use_of_the_deployment(session, monkeypatch):
    opened, _ = await session.begin()
    uses = []
    monkeypatch.setattr(door_of_sockets, "METER", SimpleNamespace(use=uses.append))
    for data in (b"", b"x"):
        await opened.send_input({"type": "websocket.receive", "bytes": data})
        assert (await receive_message(opened), len(uses)) == ({"taken": len(data)}, len(data))
    await opened.disconnect()


async def test_session_reports_when_its_allocation_ended(session, source, monkeypatch):
    opened, played = await session.begin()
    monkeypatch.setattr(played, "wait", lambda: 137)
    source.alive = False
    played.output.put(None)
    assert await receive_message(opened) == {"exit": 137, "reason": "allocation_ended"}


async def test_failure_to_open_a_session_reports_the_reason(people, session, source):
    source.fault = OpenFailedError("gone", "its container does not run")
    answer = await sync_to_async(ask)(people, session.allocation)
    opened = socket(f"/ws/exec/{answer.ticket}/", client=session.client)
    assert await opened.connect()
    assert (await receive_message(opened))["error"]["detail"] == "its container does not run"


async def test_sessions_of_a_dead_process_are_ended_and_old_ones_forgotten(
    people, session, source, monkeypatch
):
    opened, played = await session.begin()
    monkeypatch.setattr(terminals, "AllocationTerminals", lambda: source)

    def check():
        terminals.clean_up_lost_sessions()
        assert ExecSession.objects.get().ended_at is None
        ExecSession.objects.update(seen_at=timezone.now() - timedelta(seconds=120))
        terminals.clean_up_lost_sessions()
        terminals.clean_up_lost_sessions()
        assert source.ended == ["played"]
        assert ExecSession.objects.get().reason == "lost"
        assert AuditEntry.objects.filter(path=EXEC, outcome="failed").count() == 1
        ask(people, session.allocation)
        ExecSession.objects.filter(opened_at=None).update(expires_at=timezone.now() - timedelta(seconds=120))
        ExecSession.objects.exclude(ended_at=None).update(ended_at=timezone.now() - timedelta(days=365))
        terminals.clean_up_lost_sessions()
        assert not ExecSession.objects.exists()

    await sync_to_async(check)()
    await opened.disconnect()


@pytest.mark.parametrize(
    ("changes", "reason"),
    [
        ({}, "it sleeps"),
        ({"desired": "stop", "desired_reason": "asked for by bob"}, "asked for by bob"),
        ({"desired": "retire", "leave_reason": "here is being drained"}, "being drained"),
        ({"status": "terminated", "leave_reason": "here is for its owners now"}, "for its owners"),
        ({"status": "failed", "reason": "disk_limit", "detail": "it wrote 2 GiB"}, "it wrote 2 GiB"),
        ({"execution_id": "x-2"}, "it restarts"),
    ],
)
async def test_ssh_client_gets_the_reason_its_command_was_killed(session, monkeypatch, changes, reason):
    opened, played = await session.begin(Command=SSH)
    if changes:
        await Allocation.objects.aupdate(**changes)
    else:
        await sync_to_async(request_deployment_stop)(session.allocation.deployment, PlainText(reason))
    monkeypatch.setattr(played, "wait", lambda: 137)
    played.output.put(None)
    assert reason in (await receive_message(opened))["error"]["detail"]
    assert (await written_down()).reason == "allocation_ended"


async def test_ssh_keeps_its_exit_code_while_a_drain_is_only_announced(session, monkeypatch):
    opened, played = await session.begin(Command=SSH)
    await Allocation.objects.aupdate(leave_reason="here is being drained")
    monkeypatch.setattr(played, "wait", lambda: 137)
    played.output.put(None)
    assert await receive_message(opened) == {"exit": 137, "reason": ""}


def revoke_token(people, client):
    revoke_api_token(people.bob, ApiToken.objects.get(name="laptop").token_key)


def expire_token(people, client):
    ApiToken.objects.update(expiry=timezone.now())


@pytest.mark.parametrize(
    ("act", "killed"),
    [(withdraw, True), (deactivate, True), (revoke_token, True), (expire_token, False), (restart, False)],
)
async def test_revocation_kills_processes_left_by_closed_ssh_sessions(people, session, source, act, killed):
    token = await sync_to_async(create_api_token)(people.bob, "laptop")
    for _ in range(2):
        answer = await sync_to_async(ask)(people, session.allocation, Command=SSH)
        opened = socket(f"/ws/exec/{answer.ticket}/", token=token)
        assert await opened.connect()
        assert "started" in await receive_message(opened)
        await opened.disconnect()
        assert source.opened[-1].terminal.told == []
    (marker,) = {name for run in source.opened for name in run.command.ssh.variables}
    killed_markers = []

    class Killer(FakeTerminalSource):
        def open(self, allocation_id, command):
            terminal = super().open(allocation_id, command)
            killed_markers.append(command.argv[-1])
            terminal.output.put(None)
            terminal.wait = lambda: 0
            return terminal

    def check(killer):
        end_revoked_ssh_logins(killer)
        assert killed_markers == []
        act(people, session.client)
        for fault in (OpenFailedError("node_away", "its node is away"), None, None):
            killer.fault = fault
            end_revoked_ssh_logins(killer)
        assert killed_markers == ([marker] if killed else [])
        assert SshLogin.objects.exists() == (act is expire_token)

    await sync_to_async(check)(Killer())
