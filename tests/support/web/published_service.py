"""A published service with several instances behind the site's proxy."""

import asyncio
import json
from collections.abc import Callable
from contextlib import closing
from functools import partial
from typing import Any

import httpx
from asgiref.sync import sync_to_async

from deployments.engine.advance import deployment_advance
from deployments.models import Allocation
from deployments.worker_interfaces import OpenFailedError
from node.actors.invocation import invoke
from tests.support.deployments import factories
from tests.support.deployments.updates import make_service_ensemble, run_until_settled, run_worker_step


class PublishedService:
    """A published service `web`. Each running instance answers with its name and its version."""

    def __init__(self, people: Any) -> None:
        self.people = people
        self.closed: set[str] = set()  # they refuse connections
        self.mute: set[str] = set()  # they take a request, and give no answer
        self.heard: list[str] = []
        self.refused = asyncio.Event()
        self.slow = asyncio.Event()  # the answers to /slow wait for it

    def ask(self, verb: str, **payload: Any) -> dict[str, Any]:
        path = f"/dms/node/deployment/{verb}"
        return invoke(identity=self.people.identity("bob"), path=path, payload=payload, source="rest").wire()

    def run(self, root: Any = None, **services: Any) -> None:
        given = make_service_ensemble(**services) | {"metadata": {"name": "shop"}} | (root or {})
        self.row = factories.submit_ensemble(self.people.node, self.people.identity("bob"), given)
        run_until_settled(self.row)
        self.ask("publish", EnsembleID="shop", AllocationName="web", Port=80, Access="everybody")

    def apply(self, *, node: str = "here", play: bool = True, **services: Any) -> None:
        given = {
            "allocations": make_service_ensemble(**services)["allocations"],
            "nodes": {node: {"allocations": [*services]}},
        }
        self.ask("update", EnsembleID="shop", Ensemble=json.dumps(given))
        if play:
            run_until_settled(self.row)

    def until(self, **state: Any) -> None:
        """Play the update until an instance is in this state."""
        while deployment_advance(self.row.pk) and not Allocation.objects.filter(**state).exists():
            assert run_worker_step(self.row)

    async def open(self, key: str, port: int, factory: Any, host="") -> Any:
        row = await Allocation.objects.select_related("version").aget(pk=key)
        if row.status != "running" or row.name in self.closed:
            self.refused.set()
            raise OpenFailedError("port_closed", f"nothing listens on port {port} of {row}")
        serve = partial(self._serve, row.name, f"{row.name} {row.version.number}".encode())
        with closing(await asyncio.start_server(serve, "127.0.0.1", 0)) as server:
            made = await asyncio.get_running_loop().create_connection(
                factory, *server.sockets[0].getsockname()
            )
            await asyncio.sleep(0.01)  # the server accepts it
        return made

    async def _serve(self, name: str, text: bytes, reader: Any, writer: asyncio.StreamWriter) -> None:
        while head := await reader.read(10_000):
            self.heard.append(head.decode())
            if name in self.mute:
                break
            if b" /slow " in head:
                await self.slow.wait()
            writer.write(b"HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\n%b" % (len(text), text))
        writer.close()


def make_visitor() -> httpx.AsyncClient:
    # A conftest imports this module, which may be before `pytest_configure` has changed the settings.
    from dmsweb.asgi import application

    return httpx.AsyncClient(transport=httpx.ASGITransport(application), base_url="http://shop.localhost")


async def run_sync(work: Callable[..., Any], **given: Any) -> Any:
    return await sync_to_async(work)(**given)
