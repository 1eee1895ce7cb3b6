"""The key agent: a thread of the worker that signs for the commands of the site's user.

Only the same user and root may ask, and they could read the keystore and its passphrase anyway. A request that is too
long, too slow or invalid gets an empty answer. Each request has its own connection and does not delay others.
"""

import asyncio
import logging
import os
import socket
import struct
import threading
from contextlib import suppress
from pathlib import Path

from capabilities.config.numbers import NUMBERS
from capabilities.key.rules import agent
from capabilities.key.rules.keys import InvalidKeyError, PrivateKey

logger = logging.getLogger(__name__)
_CREDENTIALS = struct.Struct("3i")  # pid, uid, gid


class KeyHolder:
    """Holds keys by their names (`agent.compute_agent_key_name`).

    The keys in `own` stay as long as the process runs. Lent keys stay until a command locks them.
    """

    def __init__(self, own: dict[bytes, PrivateKey]) -> None:
        self._own = own
        self._lent: dict[bytes, PrivateKey] = {}
        self._open_connections = 0

    def start(self, path: Path) -> None:
        """Listen at `path`, and answer requests in a thread until the process ends. Raises OSError."""
        path.unlink(missing_ok=True)
        listener = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
        listener.bind(str(path))  # its folder is private
        path.chmod(0o600)
        listener.listen(NUMBERS.held_key_askers_max)
        threading.Thread(
            target=lambda: asyncio.run(self._serve(listener)), name="keyholder", daemon=True
        ).start()

    def handle_request(self, request: bytes) -> bytes:
        """Return the answer to a complete request, or an empty one when it is refused."""
        start = 1 + agent.NAME_BYTES
        command, name, payload = request[:1], request[1:start], request[start:]
        if len(name) != agent.NAME_BYTES:
            return b""
        if command == agent.LOCK:
            self._lent.clear()
            return agent.DONE
        if command == agent.LEND:
            return self._store_lent_key(name, payload)
        key = self._own.get(name) or self._lent.get(name)
        if key is None:
            return b""
        if command == agent.PUBLIC:
            return key.public.marshal()
        return key.sign(payload) if command == agent.SIGN else b""

    def _store_lent_key(self, name: bytes, marshalled: bytes) -> bytes:
        try:
            self._lent[name] = PrivateKey.unmarshal(marshalled)
        except InvalidKeyError:
            return b""
        while len(self._lent) > NUMBERS.held_keys_max:
            del self._lent[next(iter(self._lent))]
        return agent.DONE

    async def _serve(self, listener: socket.socket) -> None:
        async with await asyncio.start_unix_server(self._handle_connection, sock=listener) as server:
            await server.serve_forever()

    async def _handle_connection(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._open_connections += 1
        try:
            if self._open_connections <= NUMBERS.held_key_askers_max and _is_owner(writer):
                async with asyncio.timeout(NUMBERS.held_key_timeout_s):
                    writer.write(self.handle_request(await _read_request(reader)))
                    await writer.drain()
        except (OSError, TimeoutError) as error:
            logger.debug("a command closed its connection: %r", error)
        finally:
            self._open_connections -= 1
            writer.close()
            with suppress(OSError):
                await writer.wait_closed()


def _is_owner(writer: asyncio.StreamWriter) -> bool:
    link = writer.get_extra_info("socket")
    _, uid, _ = _CREDENTIALS.unpack(link.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, _CREDENTIALS.size))
    return uid in (0, os.getuid())


async def _read_request(reader: asyncio.StreamReader) -> bytes:
    """Return the complete request, or nothing when it is too long."""
    received = bytearray()
    while part := await reader.read(65_536):
        received += part
        if len(received) > 1 + agent.NAME_BYTES + NUMBERS.envelope_max_bytes:
            return b""
    return bytes(received)
