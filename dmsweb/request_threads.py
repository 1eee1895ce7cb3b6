"""The threads that answer requests. A few are kept with their connections to the database, and the others end.

Django would start a thread for each request and connect anew, which nearly doubles the work of a small request. It has
no pool of connections for SQLite.
"""

import asyncio
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import AsyncExitStack, contextmanager

from asgiref.sync import ThreadSensitiveContext
from django.db import connection, connections

from capabilities.config.numbers import NUMBERS
from dmsweb.api.limits import Application, Receive, Scope, Send, read_asgi_body, replay_body

# PostgreSQL accepts only a hundred connections, and each idle thread has one.
IDLE_MAX = min(8, max(2, 16 // NUMBERS.web_processes))
MAX_CONCURRENT = max(4, NUMBERS.database_requests_at_once // NUMBERS.web_processes)
_idle: list[ThreadPoolExecutor] = []
_turns = asyncio.Semaphore(MAX_CONCURRENT)


@contextmanager
def borrow_request_thread() -> Iterator[ThreadPoolExecutor]:
    """Give a thread that no other request uses meanwhile."""
    thread = _idle.pop() if _idle else ThreadPoolExecutor(1, "request")
    try:
        yield thread
    finally:
        # The view of a cancelled request may still run. The thread is free when it gets to this call.
        thread.submit(_release_thread, thread)


class ThreadReuseMiddleware:
    """ASGI middleware that runs the synchronous code of a request in such a thread."""

    def __init__(self, application: Application) -> None:
        self._application = application

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Pass the request on."""
        with borrow_request_thread() as thread:
            async with ThreadSensitiveContext(executor=thread):
                await self._application(scope, receive, send)


class ConcurrencyLimitMiddleware:
    """ASGI middleware that lets only so many requests work at once, because each takes connections to PostgreSQL.

    A request has its turn from the end of its body to the beginning of its answer. Slow clients and streams have none.
    """

    def __init__(self, application: Application) -> None:
        self._application = application

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Pass the request on."""
        if (body := await read_asgi_body(receive)) is None:
            return
        async with AsyncExitStack() as turn:
            # It waits before it gets a thread, which may have a connection already.
            await turn.enter_async_context(_turns)

            async def release_and_send(message: Scope) -> None:
                await turn.aclose()
                await send(message)

            await self._application(scope, replay_body(body, receive), release_and_send)


def limit_database_requests(application: Application) -> Application:
    """Return the application under the process's one limit of concurrent requests, which only PostgreSQL needs."""
    return ConcurrencyLimitMiddleware(application) if connection.vendor == "postgresql" else application


async def run_in_request_thread[Result](work: Callable[..., Result], *arguments: object) -> Result:
    """Run work that reads the database in such a thread, and return its result."""
    with borrow_request_thread() as thread:
        return await asyncio.get_running_loop().run_in_executor(thread, work, *arguments)


def _release_thread(thread: ThreadPoolExecutor) -> None:
    """Keep the thread for the next request, or end it if enough others wait."""
    if len(_idle) < IDLE_MAX:
        _idle.append(thread)
    else:
        connections.close_all()
        thread.shutdown(wait=False)
