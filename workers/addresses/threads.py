"""Threads for the start of a connection. Only that needs one: to read the database, or to ask an engine or a site."""

import asyncio
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor

from django.db import close_old_connections

_threads = ThreadPoolExecutor(8, thread_name_prefix="connection")


async def run_in_connection_thread[T](work: Callable[[], T]) -> T:
    """Run work that may wait, or that reads the database, and return its result."""

    def run_and_disconnect() -> T:
        close_old_connections()
        try:
            return work()
        finally:
            close_old_connections()

    return await asyncio.get_running_loop().run_in_executor(_threads, run_and_disconnect)
