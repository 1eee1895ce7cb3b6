"""`forward`: a port of an allocation as a port of this machine, over the site's own address."""

from __future__ import annotations

import asyncio
import contextlib
import errno
import signal
import socket as sockets
from dataclasses import dataclass, field
from typing import Any, Final

import click
from websockets.exceptions import InvalidHandshake, InvalidURI

from capabilities.config.numbers import NUMBERS
from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal
from deployments.access.worker_interfaces import OpenFailedError
from dmsweb.cli.common.completion import deployment_names
from dmsweb.cli.common.session import Session, verb
from dmsweb.cli.deployment.terminal import connection_to
from workers.streams.connection.socket import SocketCarrier
from workers.streams.connection.streams import StreamPair, StreamPairProtocol, splice
from workers.streams.connection.transport import open_carried_transport

OPEN: Final = "/dms/node/deployment/open"
CONNECT: Final = "/dms/node/allocation/exec/connect"
LOOPBACK = "127.0.0.1"
# With these the deployment may have a new version, or the ticket may have expired: ask for another one, once.
ASK_AGAIN = frozenset({"ticket_spent", "not_found", "allocation_not_running"})


@verb(
    "forward",
    help=f"Make a port of an allocation a port of this machine, until Ctrl-C: {DMS} forward db 5432.",
)
@click.argument("deployment", shell_complete=deployment_names)
@click.argument("words", metavar="[ALLOCATION] [LOCAL:]PORT", nargs=-1, required=True)
def forward(session: Session, deployment: str, words: tuple[str, ...]) -> None:
    """Listen on the loopback, and carry each connection to the port."""
    if len(words) > 2:
        raise click.UsageError("give DEPLOYMENT, maybe ALLOCATION, and one PORT")
    local, port = ports(words[-1])
    target = Target(session, deployment, words[0] if len(words) == 2 else "", port)
    asyncio.run(serve(target, local, said=lambda at: _listening(session, target, at)))


def _listening(session: Session, target: Target, at: int) -> None:
    document = {"address": LOOPBACK, "port": at, "allocation": target.name, "allocation_port": target.port}
    if session.json:
        session.output.json_line(document)
    else:
        session.output.line(f"{LOOPBACK}:{at} is port {target.port} of {target.name}; Ctrl-C ends this")


def ports(text: str) -> tuple[int | None, int]:
    """Return the local port, None if the text names none, and the allocation's."""
    local, colon, port = text.rpartition(":")
    try:
        numbers = [int(part) for part in ([local, port] if colon else [port])]
        if not (0 <= numbers[0] <= 65_535 and 1 <= numbers[-1] <= 65_535):
            raise ValueError
    except ValueError:
        raise click.UsageError(
            f"{text!r} is not a port; write for example 5432, or 15432:5432 for another port on this machine"
        ) from None
    return (numbers[0] if colon else None), numbers[-1]


@dataclass
class Target:
    """A port of an allocation, or of a `host` that it reaches, and the ticket with which the site connects to it."""

    session: Session
    deployment: str
    allocation: str
    port: int
    host: str = ""
    name: str = ""
    path: str = ""
    asking: asyncio.Lock = field(default_factory=asyncio.Lock)

    def ask(self) -> None:
        """Get a ticket. Raises Refusal."""
        payload: dict[str, object] = {
            "EnsembleID": self.deployment,
            "AllocationName": self.allocation,
            "Port": self.port,
        }
        call = self.session.call
        answer = call(CONNECT, payload | {"Host": self.host}) if self.host else call(OPEN, payload)
        self.name, self.path = answer["AllocationName"], answer["Path"]

    async def connect(self) -> StreamPair:
        """Return a new connection to the port; Unopened or Refusal says why there is none."""
        path = self.path
        try:
            if path:
                return await self._connect(path)
        except OpenFailedError as fault:
            if fault.code not in ASK_AGAIN:
                raise
        async with self.asking:
            if self.path == path:
                await asyncio.to_thread(self.ask)
        return await self._connect(self.path)

    async def _connect(self, path: str) -> StreamPair:
        protocol = StreamPairProtocol()
        try:
            socket = await connection_to(self.session.client, path)
            return protocol.build_streams(
                await open_carried_transport(SocketCarrier(socket), protocol, held_s=NUMBERS.visit_wake_s)
            )
        except (InvalidHandshake, InvalidURI, OSError, TimeoutError) as fault:
            text = f"no connection to {self.session.client.url}: {fault}; a proxy before it must allow WebSockets"
            raise OpenFailedError("unreachable", text) from None


async def serve(target: Target, local: int | None, *, said: Any) -> None:
    """Carry connections until Ctrl-C. Say the port first, and whether the allocation answers there."""
    await asyncio.to_thread(target.ask)
    listener = _listener(local, target.port)
    carrying: set[asyncio.Task[None]] = set()

    def accepted(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        task = asyncio.ensure_future(_carry(target, StreamPair(reader, writer)))
        carrying.add(task)
        task.add_done_callback(carrying.discard)

    stopped = asyncio.Event()
    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        asyncio.get_running_loop().add_signal_handler(number, stopped.set)
    server = await asyncio.start_server(accepted, sock=listener)
    try:
        said(listener.getsockname()[1])
        await _look(target)
        await stopped.wait()
    finally:
        server.close()
        for task in carrying:
            task.cancel()
        await asyncio.gather(*carrying, return_exceptions=True)


def _listener(local: int | None, port: int) -> sockets.socket:
    """Return a listening socket: on the wanted port, or without a wish on the allocation's or any free one."""
    wishes = [port, 0] if local is None else [local]
    for wish in wishes:
        listener = sockets.socket()
        listener.setsockopt(sockets.SOL_SOCKET, sockets.SO_REUSEADDR, 1)
        try:
            listener.bind((LOOPBACK, wish))
        except OSError as fault:
            listener.close()
            if wish != wishes[-1]:
                continue
            why = "is in use" if fault.errno == errno.EADDRINUSE else f"cannot be used: {fault.strerror}"
            hint = f"write 0:{port} for any free port"
            raise Refusal("port_in_use", f"port {wish} of this machine {why}", hint=hint) from None
        return listener
    raise AssertionError


async def _look(target: Target) -> None:
    """Tell the person at once if a connection would fail. It may work later, so this does not end the command."""
    try:
        streams = await target.connect()
    except Refusal as fault:
        target.session.output.log(f"dms: {fault.detail}; connections work as soon as it answers")
        return
    streams.writer.close()


async def _carry(target: Target, local: StreamPair) -> None:
    """Carry one connection. A program that cannot be connected gets a reset, and the person the reason."""
    try:
        remote = await target.connect()
    except Refusal as fault:
        target.session.output.log(f"dms: {fault.detail}")
        with contextlib.suppress(OSError):
            local.writer.transport.abort()
        return
    await splice(local, remote)
