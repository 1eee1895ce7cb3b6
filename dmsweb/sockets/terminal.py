"""The WebSocket of a command inside an allocation, opened with a ticket of /dms/node/allocation/exec.

Work on the files of an allocation or a volume uses it, too.

Binary messages are bytes, both ways. Text messages are JSON:

    from the browser    {"resize": [rows, columns]}  {"signal": "INT"}  {"eof": true}  {"shown": bytes}
    from the site       {"started": {...}}           the allocation, and how much input may be unconfirmed
                        {"stream": "stderr"}         the stream of the following output (stdout at first)
                        {"taken": bytes}             the command has taken this much more input
                        {"exit": code, "reason": ""} the end, the last message
                        {"error": {problem}}         the end without an exit code

The site reads output only as fast as the client takes it, so that a flood of output slows the command down instead of
filling memory. Browsers accept data faster than they show it: with `?window=BYTES` the site sends at most that much
output beyond what the browser has reported as shown.
"""

import asyncio
import json
import logging
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from functools import partial
from typing import Any
from urllib.parse import parse_qs

from channels.db import database_sync_to_async
from channels.generic.websocket import AsyncWebsocketConsumer
from django.db import connections

from capabilities.config.numbers import NUMBERS
from capabilities.rules.refusal import Refusal
from deployments.exec.messages import SIZE_MAX
from deployments.exec.selectors import AllocationEndedError, find_stop_reason
from deployments.exec.services import (
    build_session_command,
    close_exec_session,
    find_exec_refusal,
    find_session_rate_limit,
    find_ticket_site,
    is_ssh_login_revoked,
    mark_command,
    open_exec_session,
    record_exec_progress,
    remember_ssh_login,
)
from deployments.worker_interfaces import WORKER_INTERFACES, OpenFailedError, Terminal
from dmsweb.addresses.meter import METER
from dmsweb.sockets.access import (
    PeerSiteAccess,
    UserAccess,
    authenticate_socket,
    build_access_recheck,
    cancel_when_access_ends,
)

logger = logging.getLogger(__name__)
STOPPED = 1012  # how the server closes when it stops
ENDED = 1000
REFUSED = 4403
_threads = ThreadPoolExecutor(NUMBERS.exec_sessions_max * 2 + 8, thread_name_prefix="terminal")


async def run_in_terminal_thread[T](work: Callable[..., T], *arguments: Any) -> T:
    """Run blocking work in a thread of the terminals' own pool."""
    return await asyncio.get_running_loop().run_in_executor(_threads, work, *arguments)


def _run_and_disconnect[T](work: Callable[..., T], *arguments: Any) -> T:
    """Run work that reads the database, and close the thread's connections afterwards."""
    try:
        return work(*arguments)
    finally:
        connections.close_all()


class TerminalConsumer(AsyncWebsocketConsumer):  # type: ignore[misc]
    """The socket of one terminal session, from its ticket to its end."""

    async def connect(self) -> None:
        """Refuse unknown clients before the handshake ends. Known ones get the reason if the ticket is refused."""
        self.running: asyncio.Task[None] | None = None
        self.terminal: Terminal | None = None
        self.size: tuple[int, int] | None = None
        self.close_code = ENDED
        self.inputs: asyncio.Queue[bytes | None] = asyncio.Queue()
        self.waiting = 0
        self.window = NUMBERS.exec_window_bytes
        self.input_drained = asyncio.Event()
        self.shown = asyncio.Event()
        self.bytes_in = self.bytes_out = self.bytes_shown = 0
        requested_window = parse_qs(self.scope["query_string"].decode()).get("window", [""])[0]
        self.out_window = (
            max(int(requested_window), 4_096)
            if requested_window.isdecimal() and len(requested_window) < 12
            else 0
        )
        access = await database_sync_to_async(self.authenticate)()
        if access is None:
            await self.close()
            return
        await self.accept()
        try:
            ticket = self.scope["url_route"]["kwargs"]["ticket"]
            self.session = await database_sync_to_async(open_exec_session)(ticket, access.identity)
        except Refusal as refusal:
            await self._refuse(refusal)
            return
        # This comes before the check, so that no revocation falls between the two.
        self.ssh_login = await database_sync_to_async(remember_ssh_login)(self.session, access.identity)
        self.recheck = build_access_recheck(access, partial(find_exec_refusal, session=self.session))
        lost = await self.recheck()
        if lost is not None:
            await database_sync_to_async(close_exec_session)(
                self.session, exit_code=None, reason=lost.code, bytes_in=0, bytes_out=0
            )
            await self._refuse(lost)
            return
        self.window = NUMBERS.files_window_bytes if self.session.files else self.window
        self.rate_limit = find_session_rate_limit(self.session)
        self.running = asyncio.create_task(self._run(access))

    def authenticate(self) -> UserAccess | PeerSiteAccess | None:
        """Return the access of the client that opened the socket."""
        return authenticate_socket(self.scope)

    async def _run(self, access: UserAccess | PeerSiteAccess) -> None:
        """Open the terminal, run the session, and always record how it ended."""
        code: int | None = None
        reason = "lost"
        self._record_use()
        try:
            terminal = await self._open()
            async with cancel_when_access_ends(self.recheck, [access.user], NUMBERS.exec_recheck_s):
                code = await (self._carry_ssh(terminal) if self.ssh_login else self._carry(terminal))
            reason = ""
            if code >= 128 and not await run_in_terminal_thread(
                _run_and_disconnect, self._is_allocation_running
            ):
                reason = "allocation_ended"
        except Refusal as refusal:
            reason = refusal.code
            with suppress(Exception):
                await self._refuse(refusal)
        except asyncio.CancelledError:
            reason = "site_stopped" if self.close_code == STOPPED else "closed"
        except OSError:
            reason = "closed"  # the socket closed while the site was sending
        except Exception as error:
            logger.exception("exec session %s", self.session.pk)
            with suppress(Exception):
                await self._refuse(Refusal("exec_failed", f"the terminal failed: {error}", status=500))
        finally:
            await asyncio.shield(self._finish(code, reason))
        if code is not None:
            with suppress(Exception):
                await self._send_json({"exit": code, "reason": reason})
                await self.close(ENDED)

    async def _finish(self, code: int | None, reason: str) -> None:
        if self.terminal is not None:
            try:
                await run_in_terminal_thread(
                    _run_and_disconnect, self._close_terminal, self.terminal, code is None
                )
            except Exception as error:  # noqa: BLE001 - the end must be recorded even if the engine fails
                logger.warning("closing the terminal of session %s: %s", self.session.pk, error)
        await database_sync_to_async(close_exec_session)(
            self.session, exit_code=code, reason=reason, bytes_in=self.bytes_in, bytes_out=self.bytes_out
        )

    def _close_terminal(self, terminal: Terminal, interrupted: bool) -> None:
        with closing(terminal):
            # Closing only hangs an ssh session up, and a revocation must not wait for a worker.
            if interrupted and self.ssh_login and is_ssh_login_revoked(self.ssh_login):
                terminal.signal("KILL")

    async def _open(self) -> Terminal:
        source = WORKER_INTERFACES.terminals
        if source is None:
            raise Refusal("exec_unavailable", "this process cannot open terminals", status=503)
        session = self.session
        start = (
            partial(source.open_volume, session.volume_id)
            if session.volume_id
            else partial(source.open, session.allocation_id)
        )
        command = build_session_command(session)
        if self.ssh_login:
            command = await database_sync_to_async(mark_command)(command, self.ssh_login)
        opening = asyncio.ensure_future(run_in_terminal_thread(_run_and_disconnect, start, command))
        try:
            terminal: Terminal = await asyncio.shield(opening)
            self.terminal = terminal
        except asyncio.CancelledError:
            # The person has left meanwhile, but the command that is starting must still be ended.
            with suppress(OpenFailedError):
                self.terminal = await opening
            raise
        self.active_at = asyncio.get_running_loop().time()
        if self.size is not None:
            await run_in_terminal_thread(terminal.resize, *self.size)
        await database_sync_to_async(self._record_heartbeat)(terminal)
        await self._send_json(
            {
                "started": {
                    "allocation": str(session.allocation or session.volume),
                    "tty": self.session.tty,
                    "window": self.window,
                }
            }
        )
        return terminal

    async def _carry_ssh(self, terminal: Terminal) -> int:
        """Like `_carry`, but raise Refusal if the site has killed the command: a bare 137 reads as lack of memory."""
        try:
            code = await self._carry(terminal)
        except Exception:
            await self._require_not_stopped()  # this site knows the reason better than a provider
            raise
        if code >= 128:
            await self._require_not_stopped()
            if not await run_in_terminal_thread(_run_and_disconnect, self._is_allocation_running):
                raise AllocationEndedError
        return code

    async def _require_not_stopped(self) -> None:
        if refusal := await self.recheck():
            raise refusal
        if reason := await database_sync_to_async(find_stop_reason)(self.session):
            raise AllocationEndedError(reason)

    async def _carry(self, terminal: Terminal) -> int:
        """Pass on input and output until the command ends; raise Refusal if something else ends the session."""
        tasks = [
            asyncio.create_task(work)
            for work in (
                self._forward_output(terminal),
                self._forward_input(terminal),
                self._run_heartbeat(terminal),
            )
        ]
        output = tasks[0]
        try:
            await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
            while not output.done() and not tasks[2].done():
                # The input may end before the command does.
                await asyncio.wait([output, tasks[2]], return_when=asyncio.FIRST_COMPLETED)
            if tasks[2].done():
                await tasks[2]
            await output
            return await run_in_terminal_thread(terminal.wait)
        finally:
            for task in tasks:
                task.cancel()
            await asyncio.gather(*tasks, return_exceptions=True)

    async def _forward_output(self, terminal: Terminal) -> None:
        stream = "stdout"
        while (piece := await run_in_terminal_thread(terminal.read)) is not None:
            name, chunk = piece
            if name != stream:
                stream = name
                await self._send_json({"stream": stream})
            while self.out_window and self.bytes_out - self.bytes_shown > self.out_window:
                self.shown.clear()
                await self.shown.wait()
            await self._wait_for_rate_limit(len(chunk))
            await self.send(bytes_data=chunk)
            self.bytes_out += len(chunk)
            if not self.session.tty:  # a download is use, and a forgotten `top` is none
                self._record_use()
            self.active_at = asyncio.get_running_loop().time()

    async def _forward_input(self, terminal: Terminal) -> None:
        while (chunk := await self.inputs.get()) is not None:
            await self._wait_for_rate_limit(len(chunk))
            await run_in_terminal_thread(terminal.write, chunk)
            self.waiting -= len(chunk)
            self.bytes_in += len(chunk)
            if chunk:  # an empty input keeps the session open, and lets the deployment sleep
                self._record_use()
            self.input_drained.set()
            self.active_at = asyncio.get_running_loop().time()
            await self._send_json({"taken": len(chunk)})
        await run_in_terminal_thread(terminal.close_input)

    async def _wait_for_rate_limit(self, size_bytes: int) -> None:
        if self.rate_limit:
            await self.rate_limit.adelay(size_bytes)

    async def _run_heartbeat(self, terminal: Terminal) -> None:
        """Note every few seconds that the session is alive; raise Refusal when it has been idle for too long."""
        while True:
            await asyncio.sleep(NUMBERS.exec_recheck_s)
            if asyncio.get_running_loop().time() - self.active_at > NUMBERS.exec_idle_s:
                raise Refusal(
                    "idle", f"there was no input or output for {NUMBERS.exec_idle_s:g} s", status=408
                )
            await database_sync_to_async(self._record_heartbeat)(terminal)

    def _record_use(self) -> None:
        if key := self.session.allocation_id:
            METER.use(key.partition("_")[0])

    def _record_heartbeat(self, terminal: Terminal) -> None:
        record_exec_progress(
            self.session, bytes_in=self.bytes_in, bytes_out=self.bytes_out, handle=terminal.handle
        )

    def _is_allocation_running(self) -> bool:
        key = self.session.allocation_id
        return WORKER_INTERFACES.terminals is not None and (
            key is None or WORKER_INTERFACES.terminals.runs(key)
        )

    async def receive(self, text_data: str | None = None, bytes_data: bytes | None = None) -> None:
        """Handle input or an instruction."""
        if self.running is None or self.running.done():
            return
        if bytes_data is not None:
            await self._queue_input(bytes_data)
            return
        try:
            await self._handle_control(json.loads(text_data or ""))
        except (ValueError, TypeError, AttributeError) as error:
            await self._send_json({"warning": f"not understood: {error}"})

    async def _queue_input(self, data: bytes) -> None:
        """Queue input. If a client sends more than the window, stop reading the socket for a limited time."""
        self.waiting += len(data)
        self.inputs.put_nowait(data)
        try:
            async with asyncio.timeout(NUMBERS.exec_input_stall_s):
                while self.waiting > self.window + len(data) and not self._has_ended():
                    self.input_drained.clear()
                    await self.input_drained.wait()
        except TimeoutError:
            text = f"more than {self.window} bytes of input are waiting, and the command reads none"
            await self._refuse(Refusal("input_stalled", text, status=429, hint="count the `taken` messages"))

    def _has_ended(self) -> bool:
        return self.running is None or self.running.done()

    async def _handle_control(self, message: dict[str, Any]) -> None:
        if "eof" in message:
            self.inputs.put_nowait(None)
        elif "shown" in message:
            self.bytes_shown += int(message["shown"])
            self.shown.set()
        elif "resize" in message:
            rows, columns = (int(number) for number in message["resize"])
            if not (1 <= rows <= SIZE_MAX and 1 <= columns <= SIZE_MAX):
                raise ValueError(f"a window of {rows} x {columns}")
            self.size = (rows, columns)
            if self.terminal is not None:
                await run_in_terminal_thread(self.terminal.resize, rows, columns)
        elif "signal" in message:
            if self.terminal is not None:
                await run_in_terminal_thread(self.terminal.signal, str(message["signal"]))
        else:
            raise ValueError("expected resize, signal or eof")

    async def _send_json(self, message: dict[str, Any]) -> None:
        await self.send(text_data=json.dumps(message))

    async def _refuse(self, refusal: Refusal) -> None:
        await self._send_json({"error": refusal.to_problem()})
        await self.close(REFUSED)

    async def disconnect(self, code: int) -> None:
        """End the command when the client disconnects or the site stops."""
        self.close_code = code
        self.input_drained.set()
        if self.running is not None and not self.running.done():
            self.running.cancel()
            await asyncio.wait([self.running])


class SiteTerminalConsumer(TerminalConsumer):
    """The socket of a session that another site relays to one of its people. The ticket is its only authentication."""

    def authenticate(self) -> UserAccess | PeerSiteAccess | None:
        """Return the site that got the ticket."""
        identity = find_ticket_site(self.scope["url_route"]["kwargs"]["ticket"])
        return PeerSiteAccess(identity) if identity is not None else None
