"""Lets coroutines that need the same result at the same time share one call."""

import asyncio
from collections.abc import Awaitable, Callable, Hashable


class SingleFlight[Result]:
    """The calls that are under way, by their keys. It keeps neither a result nor an error after the end of a call."""

    def __init__(self) -> None:
        self._calls: dict[tuple[asyncio.AbstractEventLoop, Hashable], asyncio.Future[Result]] = {}

    async def run(self, key: Hashable, call: Callable[[], Awaitable[Result]]) -> Result:
        """Return the result of the call with this key, and begin it if need be. It outlasts a cancelled caller."""
        place = (asyncio.get_running_loop(), key)

        def forget(ended: asyncio.Future[Result]) -> None:
            del self._calls[place]
            if not ended.cancelled():
                ended.exception()  # otherwise asyncio logs an error whose callers have all left

        if place not in self._calls:
            self._calls[place] = asyncio.ensure_future(call())
            self._calls[place].add_done_callback(forget)
        return await asyncio.shield(self._calls[place])
