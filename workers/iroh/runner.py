"""Runs the endpoint while the owner consents, with the site's settings and keys, and restarts it when needed."""

import asyncio
import logging
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractAsyncContextManager, suppress
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Final

from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.kdf.hkdf import HKDF
from django.db import DatabaseError

from capabilities.config.numbers import NUMBERS
from capabilities.connections import close_database_connection
from capabilities.key import custody
from capabilities.rules.refusal import Refusal
from node.models import Peer
from node.peers.rules.endpoint import EndpointAddress, EndpointSettings, EndpointState, EndpointStatus
from node.peers.services import hello
from node.peers.services.endpoint import (
    is_endpoint_enabled,
    list_computer_keys,
    list_peer_endpoints,
    load_endpoint_settings,
)
from node.peers.services.peers import refresh_peer_pages
from node.wake import NETWORK_QUEUE, enqueue_now
from workers.iroh.addresses import choose_endpoint_port, list_announced_addresses, select_published_addresses
from workers.iroh.connections import ConnectionManager, forward_to_web_process
lazy from workers.iroh.binding import Endpoint, Stream

logger = logging.getLogger(__name__)
# A change is announced with `reload`. This check only catches an announcement that was lost.
RELOAD_S: Final = 60.0
CLOSE_S: Final = 2.0


@dataclass(frozen=True, slots=True)
class SiteState:
    """The settings of the endpoint, the endpoints of the known sites, and the keys of the registered computers."""

    settings: EndpointSettings
    peers: tuple[EndpointAddress, ...] = ()
    computer_keys: frozenset[str] = frozenset()


class EndpointRunner:
    """Owns the endpoint of a site. `socket_folder` has the sockets of the web processes."""

    def __init__(self, socket_folder: Path, port_file: Path) -> None:
        self._socket_folder, self._port_file = socket_folder, port_file
        # One thread keeps the reads in order, so that an older state never replaces a newer one.
        self._site_thread = ThreadPoolExecutor(1, "iroh-site")
        self._site_state = SiteState(EndpointSettings())
        self._settings_changed = asyncio.Event()
        self._state, self._problem = EndpointState.OFF, ""
        self._endpoint: Endpoint | None = None
        self._connections: ConnectionManager | None = None

    async def run(self) -> None:
        """Run until cancelled."""
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self._reload_periodically())
            while True:
                await self._settings_changed.wait()
                self._settings_changed.clear()
                settings = self._site_state.settings
                if settings.is_enabled:
                    running = tasks.create_task(self._keep_running(settings))
                    await self._settings_changed.wait()
                    running.cancel()
                    await asyncio.wait([running])
                self._state, self._problem = EndpointState.OFF, ""

    async def reload(self) -> None:
        """Read the settings and the known keys again."""
        try:
            state = await self._call_site(load_site_state)
        except DatabaseError as error:
            logger.warning("the iroh endpoint keeps its settings, because the database fails: %s", error)
            return
        except Refusal as refusal:
            self._record_failure(refusal)
            return
        if state.settings != self._site_state.settings:
            self._settings_changed.set()
        self._site_state = state
        if self._connections is not None:
            self._connections.set_known_sites(state.peers)
            self._connections.set_computer_keys(state.computer_keys)

    def read_status(self) -> EndpointStatus:
        """Return the state, the address and the connections."""
        if self._settings_changed.is_set():
            return EndpointStatus(EndpointState.STARTING)
        if self._endpoint is None or self._connections is None:
            return EndpointStatus(self._state, self._problem)
        address = select_published_addresses(self._endpoint.read_address())
        return EndpointStatus(
            self._state, "", address, self._connections.read_statuses(), self._connections.list_silent_keys()
        )

    def open_stream(
        self, address: EndpointAddress, timeout_s: float, first_bytes: bytes
    ) -> AbstractAsyncContextManager[Stream]:
        """Give a stream to a web process of another site; see `ConnectionManager.open_stream`."""
        if self._connections is None:
            raise ConnectionError(
                f"the endpoint of this site is {self._state} ({self._problem or 'no error'})"
            )
        return self._connections.open_stream(address, timeout_s, first_bytes)

    async def _reload_periodically(self) -> None:
        while True:
            await self.reload()
            await asyncio.sleep(RELOAD_S)

    async def _keep_running(self, settings: EndpointSettings) -> None:
        self._state = EndpointState.STARTING
        while True:
            try:
                await self._run_endpoint(settings)
            except Exception as error:  # noqa: BLE001 - the pool depends on the endpoint, so it restarts after any error
                self._record_failure(error)
            await asyncio.sleep(NUMBERS.iroh_check_s)

    def _record_failure(self, error: Exception) -> None:
        while isinstance(error, ExceptionGroup):
            error = error.exceptions[0]
        is_expected = isinstance(error, Refusal | OSError | ImportError)
        problem = error.detail_with_hint if isinstance(error, Refusal) else str(error) or repr(error)
        if problem != self._problem:
            logger.error("the iroh endpoint cannot run: %s", problem, exc_info=None if is_expected else error)
        self._state, self._problem = EndpointState.DOWN, problem

    async def _run_endpoint(self, settings: EndpointSettings) -> None:
        outside_addresses = list_announced_addresses()
        secret_key = await self._call_site(derive_endpoint_key)
        endpoint = await Endpoint.bind(
            settings, secret_key=secret_key, port=choose_endpoint_port(self._port_file)
        )
        try:
            for address in outside_addresses:
                await endpoint.add_outside_address(address)
            async with asyncio.TaskGroup() as tasks:
                serve_stream = partial(forward_to_web_process, self._socket_folder)
                connections = ConnectionManager(endpoint, tasks, serve_stream, self._schedule_hellos)
                self._endpoint, self._connections = endpoint, connections
                self._state, self._problem = EndpointState.STARTING, ""
                connections.set_known_sites(self._site_state.peers)
                connections.set_computer_keys(self._site_state.computer_keys)
                tasks.create_task(connections.accept_connections())
                await self._wait_for_addresses(endpoint)
                self._state = EndpointState.UP
                await self._watch_for_changes(connections)
        finally:
            self._endpoint = self._connections = None
            with suppress(TimeoutError):
                await asyncio.wait_for(endpoint.close(), CLOSE_S)

    async def _wait_for_addresses(self, endpoint: Endpoint) -> None:
        """Give the relay and the router time to answer, so that an invitation has every address."""
        # The library does not report whether a router has refused to forward a port, or is only slow.
        router = asyncio.sleep(NUMBERS.iroh_router_wait_s)
        relay = endpoint.wait_for_relay(NUMBERS.iroh_relay_wait_s)
        await asyncio.gather(router, relay)

    async def _watch_for_changes(self, connections: ConnectionManager) -> None:
        """Tell other sites a new address, update open pages, and dial the sites that have no connection."""
        known_address: EndpointAddress | None = None
        known_paths: dict[str, bool] = {}
        while True:
            status = self.read_status()
            if status.address != known_address:
                logger.info("the iroh endpoint is at %s", status.address)
                self._schedule_hellos()
            paths = {key: connection.is_direct for key, connection in status.connections.items()}
            if paths != known_paths:
                self._notify_site(refresh_pages)
            known_address, known_paths = status.address, paths
            await asyncio.sleep(NUMBERS.iroh_check_s)
            connections.set_known_sites(self._site_state.peers)

    def _schedule_hellos(self, key: str | None = None) -> None:
        self._notify_site(partial(schedule_hellos, key))

    def _notify_site(self, notify: Callable[[], None]) -> None:
        """Run `notify` without waiting for it. It may fail, because hellos are also sent by time."""

        def notify_or_log() -> None:
            try:
                notify()
            except DatabaseError as error:
                logger.warning("the iroh endpoint could not report a change: %s", error)

        self._site_thread.submit(notify_or_log)

    async def _call_site[Result](self, work: Callable[[], Result]) -> Result:
        return await asyncio.get_running_loop().run_in_executor(self._site_thread, work)


def load_site_state() -> SiteState:
    """Return the stored state. Raise Refusal if DMS_RELAY_URLS is wrong."""
    try:
        if not is_endpoint_enabled():
            return SiteState(EndpointSettings())
        return SiteState(load_endpoint_settings(), tuple(list_peer_endpoints()), list_computer_keys())
    finally:
        close_database_connection()


def derive_endpoint_key() -> bytes:
    """Return the endpoint's secret key. It follows from the site's key, so it survives a restore or a new leader."""
    derivation = HKDF(SHA256(), length=32, salt=None, info=b"dmsweb iroh endpoint")
    return derivation.derive(custody.node_key().seed())


def schedule_hellos(key: str | None = None) -> None:
    """Say hello to the site with this endpoint key, or to all sites. A hello carries the endpoint's address."""
    peers = Peer.objects.filter(blocked_at=None)
    try:
        for pk in (peers.filter(endpoint_key=key) if key else peers).values_list("pk", flat=True):
            enqueue_now(hello.GREET_BACK, pk, queue=NETWORK_QUEUE)
    finally:
        close_database_connection()


def refresh_pages() -> None:
    """Tell open pages that a connection has changed."""
    try:
        refresh_peer_pages()
    finally:
        close_database_connection()
