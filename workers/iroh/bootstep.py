"""The bootstep with which a worker holds the iroh endpoint, and serves the site's processes that use it.

Of the workers of a home, the one with the lock holds it, and the others wait for that lock. Until the owner consents,
the worker only listens on the control socket.
"""

import asyncio
import json
import logging
import socket
import threading
from contextlib import AsyncExitStack, suppress
from functools import partial
from pathlib import Path
from typing import Any, Final

from celery import bootsteps
from django.conf import settings

from capabilities.config.numbers import NUMBERS
from capabilities.rules.file_locks import lock_file_until_exit
from capabilities.rules.refusal import Refusal
from node.peers.rules.delivery import Unreachable
from node.peers.rules.endpoint import EndpointAddress
from node.wake import NETWORK_QUEUE
from workers.iroh.addresses import PORT_FILE
from workers.iroh.connections import NO_ANSWER, UnconfirmedRequestError
from workers.iroh.control import FIRST_BYTES_MAX, READ_STATUS, RELOAD, SOCKET, STATUS_ADAPTER
from workers.iroh.runner import CLOSE_S, EndpointRunner
from workers.iroh.streams import splice_stream
from workers.p2p.control import HEAD_MAX_BYTES, TUNNEL, encode_control_message, serialize_failure
from workers.p2p.rules import FrameError, read_prefixed_frame
from workers.runtime.queues import list_consumed_queues

logger = logging.getLogger(__name__)
STOP_S: Final = CLOSE_S + 1.0


class ControlServer:
    """Listens on a Unix socket that only the site's user can open."""

    def __init__(self, runner: EndpointRunner, path: Path) -> None:
        self._runner, self._path = runner, path

    async def serve(self) -> None:
        """Serve until cancelled."""
        self._path.unlink(missing_ok=True)
        with socket.create_server(str(self._path), family=socket.AF_UNIX) as listener:
            self._path.chmod(0o600)
            listener.setblocking(False)
            async with asyncio.TaskGroup() as tasks:
                while True:
                    client, _ = await asyncio.get_running_loop().sock_accept(listener)
                    tasks.create_task(self._serve_client(client))

    async def _serve_client(self, client: socket.socket) -> None:
        loop = asyncio.get_running_loop()
        read = partial(loop.sock_recv, client)
        try:
            while (head := await read_prefixed_frame(read, HEAD_MAX_BYTES)) is not None:
                body = await read_prefixed_frame(read, FIRST_BYTES_MAX) or b""
                request = json.loads(head)
                if request["ask"] == TUNNEL:
                    await self._serve_tunnel(client, request["address"], request["timeout_s"], body)
                    return
                if request["ask"] == RELOAD:
                    await self._runner.reload()
                status = self._runner.read_status() if request["ask"] == READ_STATUS else None
                response = STATUS_ADAPTER.dump_python(status, mode="json") if status else {}
                await loop.sock_sendall(client, encode_control_message(response))
        except (OSError, FrameError) as error:
            logger.debug("a client of the iroh endpoint has gone: %r", error)
        except Exception:
            # One request must not take the endpoint down.
            logger.exception("a request to the iroh endpoint has failed")
        finally:
            client.close()

    async def _serve_tunnel(
        self, client: socket.socket, address: str, timeout_s: float, first_bytes: bytes
    ) -> None:
        send = partial(asyncio.get_running_loop().sock_sendall, client)
        async with AsyncExitStack() as stack:
            try:
                opening = self._runner.open_stream(EndpointAddress.parse(address), timeout_s, first_bytes)
                stream = await stack.enter_async_context(opening)
            except (OSError, Refusal) as error:
                await send(
                    encode_control_message(serialize_failure(_build_unreachable_error(address, error)))
                )
                return
            await send(encode_control_message({}))
            await splice_stream(stream, client)


class IrohEndpoint(bootsteps.StartStopStep):
    """Starts and stops the endpoint's event loop together with the worker."""

    # Beat forks the worker, which must not have threads or locks by then.
    requires = ("celery.worker.components:Pool", "celery.worker.components:Beat")

    def __init__(self, worker: Any, **options: Any) -> None:
        super().__init__(worker, **options)
        self.enabled = NETWORK_QUEUE in list_consumed_queues(worker.app)
        self._stop = threading.Event()
        self._thread = threading.Thread(target=self._run, name="iroh", daemon=True)
        self._serving: asyncio.Task[Any] | None = None

    def start(self, worker: Any) -> None:
        self._thread.start()

    def close(self, worker: Any) -> None:
        """Close the connections, so that other sites need not wait for a timeout."""
        self._stop.set()
        if self._serving is not None:
            with suppress(RuntimeError):  # the loop has ended already
                self._serving.get_loop().call_soon_threadsafe(self._serving.cancel)
            self._thread.join(STOP_S)

    def _run(self) -> None:
        lock_file_until_exit(settings.DMS_HOME.path("run", "iroh.lock"), wait=True)
        while not self._stop.is_set():
            try:
                asyncio.run(self._serve())
            except asyncio.CancelledError:
                return
            except Exception:
                logger.exception("the event loop of the iroh endpoint has failed, and starts again")
                self._stop.wait(NUMBERS.iroh_check_s)

    async def _serve(self) -> None:
        self._serving = asyncio.current_task()
        socket_path = settings.DMS_HOME.get_socket_path(SOCKET)
        runner = EndpointRunner(socket_path.parent, settings.DMS_HOME.path("run", PORT_FILE))
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(runner.run())
            tasks.create_task(ControlServer(runner, socket_path).serve())


def _build_unreachable_error(address: str, error: Exception) -> Unreachable:
    reason = NO_ANSWER if isinstance(error, TimeoutError) else str(error)
    again = not isinstance(error, UnconfirmedRequestError)
    return Unreachable("connect", f"no connection over iroh: {reason}", address=address, again=again)
