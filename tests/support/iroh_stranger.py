"""A client that connects to a site's iroh endpoint without an invitation. Run it only in a home of a test-bed.

python -m tests.support.iroh_stranger ADDRESS get PATH...    # print the status line of each response
python -m tests.support.iroh_stranger ADDRESS crowd          # hold many connections until standard input ends
"""

import asyncio
import secrets
import sys
from contextlib import suppress

from node.peers.rules.endpoint import ConnectionMode, EndpointAddress, EndpointSettings
from workers.iroh.binding import Connection, Endpoint
from workers.iroh.streams import READY

# Three times what the endpoint admits.
CROWD_SIZE = 24
CROWD_MAX_S = 120


async def bind_with_new_key() -> Endpoint:
    settings = EndpointSettings(ConnectionMode.DIRECT)
    return await Endpoint.bind(settings, secret_key=secrets.token_bytes(32), port=0)


async def fetch_status_line(connection: Connection, path: str) -> str:
    stream = await connection.open_stream()
    await stream.write(READY + f"GET {path} HTTP/1.1\r\nHost: localhost\r\n\r\n".encode())
    response = b""
    while data := await stream.read(65_536):
        response += data
    await stream.close()
    return response.removeprefix(READY).partition(b"\r\n")[0].decode()


async def print_status_lines(address: EndpointAddress, paths: list[str]) -> None:
    endpoint = await bind_with_new_key()
    connection = await endpoint.connect(address)
    for path in paths:
        print(await fetch_status_line(connection, path))
    await endpoint.close()


async def keep_reconnecting(address: EndpointAddress) -> None:
    endpoint = await bind_with_new_key()
    while True:
        with suppress(ConnectionError):
            connection = await endpoint.connect(address)
            print("connected", flush=True)
            while True:
                await fetch_status_line(connection, "/")
        await asyncio.sleep(0.1)


async def crowd_endpoint(address: EndpointAddress) -> None:
    clients = [asyncio.create_task(keep_reconnecting(address)) for _ in range(CROWD_SIZE)]
    with suppress(TimeoutError):
        await asyncio.wait_for(asyncio.to_thread(sys.stdin.read), CROWD_MAX_S)
    for client in clients:
        client.cancel()


if __name__ == "__main__":
    target, command, *arguments = sys.argv[1:]
    site = EndpointAddress.parse(target)
    asyncio.run(print_status_lines(site, arguments) if command == "get" else crowd_endpoint(site))
