"""Runs the site's one libp2p host under its lease.

1. Take the lock row, or wait until its holder releases it or has given no sign of life for the time of a lease.
2. Run the loop. When it ends by itself, start it again after a growing pause.
3. Renew the lock while the loop runs. A process that has lost the row stops at once.
4. When the worker stops, end the loop and release the row.
"""

import logging
import os
import random
import socket
import threading
from collections.abc import Sequence
from dataclasses import replace
from functools import cache, partial
from typing import Any

import psutil
import trio
from django.conf import settings
from django.db import close_old_connections
from django.utils import timezone

from capabilities.config.garbage_collection import pause_gc_while_loading
from capabilities.config.numbers import NUMBERS
from capabilities.key import custody
from capabilities.rules.backoff import compute_backoff_s
from capabilities.rules.refusal import Refusal
from node.models import NetworkHost
from node.peers.services import host
from workers.p2p.control import SOCKET
from workers.p2p.port import choose_p2p_port
from workers.p2p.rules import HostSettings, list_announced_addresses, load_host_settings
from workers.p2p.site import SiteCalls

logger = logging.getLogger(__name__)
State = NetworkHost.State


class HostRunner:
    """Runs the loop until `stop` is set. `holder`: machine and home, because one worker of a home runs it at a time."""

    def __init__(self, bind: str, stop: threading.Event) -> None:
        self.holder = f"{socket.gethostname()}:{settings.DMS_HOME.root}"[:300]
        self._bind = bind
        self._stop = stop
        self._cancel_handle: tuple[trio.lowlevel.TrioToken, trio.CancelScope] | None = None

    def cancel(self) -> None:
        """End the loop from another thread."""
        handle = self._cancel_handle
        if handle is not None:
            try:
                handle[0].run_sync_soon(handle[1].cancel)
            except trio.RunFinishedError:
                logger.debug("the loop has ended already")

    def run(self) -> None:
        """Run the loop in this thread, again after each fault."""
        retries = 0
        while not self._stop.is_set():
            if not self._try_take_lease(running=False):
                self._stop.wait(NUMBERS.p2p_beat_s)
                continue
            started_at = timezone.now()
            reason = self._run_once()
            if self._stop.is_set():
                break
            if reason:
                self._record_state(State.FAILED, reason)
            if (timezone.now() - started_at).total_seconds() > NUMBERS.p2p_restart_backoff_max_s:
                retries = 0
            pause_s = compute_backoff_s(
                retries, NUMBERS.p2p_restart_backoff_s, NUMBERS.p2p_restart_backoff_max_s
            )
            self._stop.wait(pause_s * random.uniform(0.5, 1.0))  # noqa: S311 - spreads load, guards nothing
            retries += 1
        self._release_lease()

    def _run_once(self) -> str:
        """Run the loop once; return why it ended, empty when it was told to stop."""
        try:
            host_settings = self._load_settings()
            trio.run(self._run_under_lease, _import_loop_module().run, host_settings)
        except BaseException as error:  # noqa: BLE001 - this thread starts the host again after any fault
            causes = list(_flatten_exceptions(error))
            if self._stop.is_set() and all(
                isinstance(cause, RuntimeError | trio.Cancelled) for cause in causes
            ):
                # The library's groups of tasks may close before others that still use them.
                return ""
            refused = [cause.detail for cause in causes if isinstance(cause, Refusal)]
            if refused:
                logger.error("the libp2p host cannot run: %s", refused[0])
                return refused[0]
            logger.error("the libp2p host ended", exc_info=error)
            return "; ".join(f"{type(cause).__name__}: {cause}" for cause in causes[:3])
        return ""

    async def _run_under_lease(self, run: Any, host_settings: HostSettings) -> None:
        with trio.CancelScope() as scope:
            self._cancel_handle = (trio.lowlevel.current_trio_token(), scope)
            if self._stop.is_set():
                return
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._renew_lease, scope)

                def list_addresses(peer_id: str) -> tuple[str, ...]:
                    return list_announced_addresses(
                        host_settings.announce or host_settings.listen, peer_id, _list_interfaces()
                    )

                await run(
                    host_settings,
                    SiteCalls(self._record_up),
                    settings.DMS_HOME.get_socket_path(SOCKET),
                    list_addresses,
                )

    async def _renew_lease(self, scope: trio.CancelScope) -> None:
        while True:
            if not await trio.to_thread.run_sync(partial(self._try_take_lease, running=True)):
                logger.error("another worker holds the libp2p host of this site: this one stops")
                scope.cancel()
            await trio.sleep(NUMBERS.p2p_beat_s)

    def _load_settings(self) -> HostSettings:
        host_settings = load_host_settings(
            os.environ,
            custody.node_key().seed(),
            bind=self._bind,
            port=choose_p2p_port(settings.DMS_HOME.path("run", "p2p.port"), self._bind, NUMBERS.p2p_port),
            swarm_key=settings.DMS_HOME.path("secrets", "swarm.key"),
        )
        return replace(host_settings, scores=settings.DMS_HOME.path("run", "p2p.scores"))

    def _try_take_lease(self, *, running: bool) -> bool:
        """Say whether this process has the lock. While the database does not answer, no host starts and none stops."""
        try:
            return host.acquire_p2p_host_lease(self.holder, timezone.now())
        except Exception:
            logger.exception("the lock row of the libp2p host")
            return running
        finally:
            close_old_connections()

    def _record_up(self, addresses: Sequence[str]) -> None:
        host.record_p2p_host_state(self.holder, State.UP, addresses=addresses)

    def _record_state(self, state: NetworkHost.State, reason: str) -> None:
        try:
            host.record_p2p_host_state(self.holder, state, reason)
        except Exception:
            logger.exception("storing that the libp2p host does not run")
        finally:
            close_old_connections()

    def _release_lease(self) -> None:
        try:
            host.release_p2p_host_lease(self.holder)
        except Exception:
            logger.exception("releasing the lock row of the libp2p host")
        finally:
            close_old_connections()


def _flatten_exceptions(error: BaseException) -> list[BaseException]:
    if isinstance(error, BaseExceptionGroup):
        return [leaf for inner in error.exceptions for leaf in _flatten_exceptions(inner)]
    return [error]


def _list_interfaces() -> list[tuple[str, str]]:
    interfaces = []
    for name, addresses in psutil.net_if_addrs().items():
        for address in addresses:
            if address.family in (socket.AF_INET, socket.AF_INET6) and "%" not in address.address:
                interfaces.append((name, address.address))
    return interfaces


@cache
def _import_loop_module() -> Any:
    """Import and return the module that runs the host. Its library takes 85 MB, so no other process imports it."""
    with pause_gc_while_loading():
        from workers.p2p.loop import main
    return main
