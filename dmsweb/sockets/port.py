"""The WebSocket of one connection to a TCP port of an allocation, opened with a ticket of /dms/node/deployment/open.

The first message from the site is `{"opened": {"window": bytes}}`, or `{"error": {problem}}`. The messages after it are
those of `workers.addresses.transport`.
"""

import asyncio
import json
from contextlib import ExitStack, closing, suppress
from functools import partial

from channels.db import database_sync_to_async
from channels.generic.websocket import AsyncWebsocketConsumer

from capabilities.config.numbers import NUMBERS
from capabilities.models import Identity
from capabilities.rules.refusal import Refusal
from capabilities.rules.supplies import Holder
from deployments.addresses.services import CONNECTIONS, PortTicket, find_port_refusal, parse_port_ticket
from deployments.allocations.selectors import load_supply_holder
from deployments.models import Allocation
from dmsweb.addresses.meter import METER
from dmsweb.sockets.access import (
    ACCESS_ENDED,
    AccessWatchMixin,
    PeerSiteAccess,
    UserAccess,
    authenticate_socket,
    build_access_recheck,
    read_ticket_header,
)
from workers.addresses.replicas import ReplicaConnector, connect_to_instance, get_service_port
from workers.addresses.source import Connected, Factory
from workers.addresses.streams import StreamPair, StreamPairProtocol, splice
from workers.addresses.transport import CarriedTransport

ENDED, REFUSED = 1000, 4403
CLOSED = (1000, 1001)  # codes of a client that has closed the socket itself


class PortConsumer(AccessWatchMixin, AsyncWebsocketConsumer):  # type: ignore[misc]
    """The socket of one connection. It closes when the connection, the login or the right ends."""

    lapsed = False

    async def connect(self) -> None:
        """Refuse unknown clients before the handshake ends. Known ones get the reason if there is no connection."""
        self.carrying: asyncio.Task[None] | None = None
        self.messages: asyncio.Queue[bytes | str | int | None] = asyncio.Queue()
        try:
            access = await database_sync_to_async(self.authenticate)()
        except Refusal:
            access = None
        if access is None:
            await self.close()
            return
        await self.accept()
        with ExitStack() as held:
            try:
                self.ticket = self.read_ticket()
                if refusal := await build_access_recheck(
                    access, partial(find_port_refusal, ticket=self.ticket)
                )():
                    raise refusal
                held.enter_context(await CONNECTIONS.ahold_slot(await self.get_limit_holder()))
                streams = await self._open_streams(access.identity.name)
            except Refusal as refusal:
                await self.send(text_data=json.dumps({"error": refusal.to_problem()}))
                await self.close(REFUSED)
                return
            self.watch(access, build_access_recheck(access, partial(find_port_refusal, ticket=self.ticket)))
            await self.send(text_data=json.dumps({"opened": {"window": NUMBERS.open_window_bytes}}))
            self.carrying = asyncio.create_task(self._carry(streams))
            kept = held.pop_all()
            self.carrying.add_done_callback(lambda _: kept.close())

    async def get_limit_holder(self) -> Holder:
        """Return for whom the connection counts."""
        return (self.ticket.identity,)

    def authenticate(self) -> UserAccess | PeerSiteAccess | None:
        """Return the access of the client that opened the socket."""
        return authenticate_socket(self.scope)

    def read_ticket(self) -> PortTicket:
        """Return the ticket; Refusal if it is not valid."""
        return parse_port_ticket(self.scope["url_route"]["kwargs"]["ticket"])

    async def _open_streams(self, person: str) -> StreamPair:
        protocol = StreamPairProtocol()
        transport, _ = await self.connect_to_port(lambda: protocol, person)
        return protocol.build_streams(transport)

    async def connect_to_port(self, factory: Factory, person: str) -> Connected:
        """Connect to the instance that serves now. All connections of a ticket go to the same copy."""
        ticket = self.ticket
        rows = Allocation.objects.filter(pk=ticket.allocation).values_list("deployment_id", "name")
        self.deployment_id, name = await database_sync_to_async(rows.get)()
        METER.use(self.deployment_id)
        if ticket.site or ticket.host:  # these have chosen their instance
            return await connect_to_instance(ticket.allocation, ticket.port, factory, ticket.host)
        port = get_service_port(self.deployment_id, ticket.service or name, ticket.port)
        with closing(
            ReplicaConnector(port, preferred=name, visit=ticket.allocation, waker=person)
        ) as connector:
            return await connector.open(
                lambda replica: connect_to_instance(replica.key, ticket.port, factory)
            )

    async def _carry(self, allocation: StreamPair) -> None:
        """Copy between the socket and the allocation until the connection ends."""
        try:
            client = StreamPairProtocol()
            transport = CarriedTransport(ConsumerCarrier(self), client, NUMBERS.open_window_bytes)
            await splice(allocation, client.build_streams(transport))
        finally:
            allocation.writer.close()

    async def receive(self, text_data: str | None = None, bytes_data: bytes | None = None) -> None:
        """Keep a message for the connection. Its window limits how much can wait."""
        self.messages.put_nowait(bytes_data if bytes_data is not None else text_data)

    def stop(self) -> None:
        """End the connection to the allocation."""
        self.lapsed = True
        if self.carrying is not None:
            self.carrying.cancel()

    async def disconnect(self, code: int) -> None:
        """End the connection to the allocation."""
        self.unwatch()
        # `_carry` passes on what the client sent before it closed the socket, and then ends.
        self.messages.put_nowait(None if code in CLOSED else code)


class ConsumerCarrier:
    """The `Carrier` of a consumer."""

    def __init__(self, consumer: PortConsumer) -> None:
        self._consumer = consumer

    async def receive(self) -> bytes | str | None:
        """Return the next message; None when the client has gone."""
        message = await self._consumer.messages.get()
        if isinstance(message, int):
            raise ConnectionResetError(f"the socket was lost: {message}")
        METER.use(self._consumer.deployment_id)
        return message

    async def send(self, message: bytes | str) -> None:
        """Send a message."""
        if isinstance(message, bytes):
            METER.use(self._consumer.deployment_id)
            await self._consumer.send(bytes_data=message)
        else:
            await self._consumer.send(text_data=message)

    async def close(self) -> None:
        """Close the socket."""
        with suppress(Exception):  # the client may have closed it
            await self._consumer.close(ACCESS_ENDED if self._consumer.lapsed else ENDED)


class SitePortConsumer(PortConsumer):
    """The socket of a connection that another site makes for one of its people. The ticket is its authentication."""

    def authenticate(self) -> PeerSiteAccess | None:
        """Return the site that got the ticket."""
        ticket = self.read_ticket()
        identity = Identity.objects.filter(pk=ticket.identity).first() if ticket.site else None
        return PeerSiteAccess(identity) if identity is not None else None

    def read_ticket(self) -> PortTicket:
        """Return the ticket from the header, where no log shows it."""
        return parse_port_ticket(read_ticket_header(self.scope))

    async def get_limit_holder(self) -> Holder:
        """Return the site, and its person who has the job."""
        holder: Holder = await database_sync_to_async(load_supply_holder)(self.ticket.allocation)
        return holder
