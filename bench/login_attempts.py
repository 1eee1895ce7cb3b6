"""Attempts to log in, from a process of their own: `python -m bench.login_attempts URL`.

Reads windows from its input, one line of seconds each; offers attempts for so long at a steady rate from many
addresses, and writes one JSON line with how often each status, with its Retry-After, was answered.
"""

import asyncio
import json
import re
import sys
import time
from collections import Counter
from urllib.parse import urlsplit

import httpx

ADDRESSES = 50
ATTEMPTS_PER_S = 50
FIRST = 2  # 127.0.0.2 and on


def csrf(page: str) -> str:
    """Return the token in a page's form."""
    match = re.search(r'name="csrfmiddlewaretoken" value="([^"]+)"', page)
    if match is None:
        raise AssertionError("the page has no form")
    return match.group(1)


def client_at(url: str, number: int) -> httpx.AsyncClient:
    """Return a client that comes from the loopback address with this number."""
    return httpx.AsyncClient(
        base_url=f"http://127.0.0.1:{urlsplit(url).port}",
        transport=httpx.AsyncHTTPTransport(local_address=f"127.0.0.{number}"),
        trust_env=False,
        timeout=60,
    )


class Attempts:
    """Fifty strangers who guess; each opens the login page once."""

    def __init__(self, url: str) -> None:
        self._clients = [client_at(url, FIRST + number) for number in range(ADDRESSES)]
        self._proofs: dict[httpx.AsyncClient, str] = {}
        self._number = 0

    async def window(self, seconds: float) -> Counter[tuple[int, str]]:
        """Offer attempts for so long; return when all have been answered."""
        began, tasks = time.perf_counter(), []
        for number in range(int(seconds * ATTEMPTS_PER_S)):
            await asyncio.sleep(max(0.0, began + number / ATTEMPTS_PER_S - time.perf_counter()))
            tasks.append(asyncio.create_task(self._one()))
        return Counter(await asyncio.gather(*tasks))

    async def _one(self) -> tuple[int, str]:
        self._number += 1
        client = self._clients[self._number % ADDRESSES]
        if client not in self._proofs:
            self._proofs[client] = csrf((await client.get("/login/")).text)
        form = {
            "csrfmiddlewaretoken": self._proofs[client],
            "login": f"somebody-{self._number}",
            "password": "not the password",
        }
        answer = await client.post("/login/", data=form)
        return answer.status_code, answer.headers.get("Retry-After", "")


async def main(url: str) -> None:
    """Serve windows until the input ends."""
    attempts = Attempts(url)
    while line := await asyncio.to_thread(sys.stdin.readline):
        answers = await attempts.window(float(line))
        print(json.dumps([[*key, count] for key, count in answers.items()]), flush=True)


if __name__ == "__main__":
    asyncio.run(main(sys.argv[1]))
