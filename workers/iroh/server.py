"""Serves the requests of the site's own processes to the endpoint. `control.py` is the client."""

import asyncio
import json
import logging
import socket
from contextlib import AsyncExitStack
from functools import partial
from pathlib import Path

from capabilities.rules.refusal import Refusal
from node.peers.rules.delivery import Unreachable
from node.peers.rules.endpoint import EndpointAddress
from workers.iroh.connections import NO_ANSWER, UnconfirmedRequestError
from workers.iroh.control import FIRST_BYTES_MAX, READ_STATUS, RELOAD, STATUS_ADAPTER
from workers.iroh.runner import EndpointRunner
from workers.iroh.splice import splice_stream
from workers.p2p.control import HEAD_MAX_BYTES, TUNNEL, encode_control_message, serialize_failure
from workers.p2p.rules.framing import FrameError, read_prefixed_frame

logger = logging.getLogger(__name__)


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


def _build_unreachable_error(address: str, error: Exception) -> Unreachable:
    reason = NO_ANSWER if isinstance(error, TimeoutError) else str(error)
    again = not isinstance(error, UnconfirmedRequestError)
    return Unreachable("connect", f"no connection over iroh: {reason}", address=address, again=again)
