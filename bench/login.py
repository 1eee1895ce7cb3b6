"""`login`: 50 attempts to log in each second from 50 addresses, and how long others wait for a page meanwhile.

Quiet windows and windows with attempts take turns, so that what else the machine does falls on both alike; pages are
measured in one process, attempts come from another. In each window somebody who knows their password logs in, too.

Home is opened eight times a second. During ten floods of 3 s, its 95th percentile grows from 42 ms to 51 ms, and all
ten other people log in at their first try. A machine that is overloaded anyway misses the bar.
"""

import asyncio
import json
import os
import statistics
import sys
import tempfile
import time
from collections import Counter
from pathlib import Path
from urllib.parse import urlsplit

import httpx

from bench.login_attempts import ADDRESSES, ATTEMPTS_PER_S, FIRST, client_at, csrf
from bench.result import Result
from bench.site import ROOT, BenchSite

ROUNDS = 10
WINDOW_S = 3.0
REST_S = 0.5
PAGES_PER_S = 8
PAGE = "/"
# The most by which the attempts may multiply the page's p95.
BAR = 3.0
# The part of these logins that succeeds at the first try: at first, they may get 429 like the fifty addresses.
OTHERS_LET_IN = 8.0
TOO_MANY, SERVER_FAULT, FOUND = 429, 500, 302
OTHERS = FIRST + ADDRESSES
NAME, PASSWORD = "grace", "correct horse battery"


def run() -> list[Result]:
    """Measure one site: pages alone, then with attempts, again and again."""
    with tempfile.TemporaryDirectory(prefix="dms-bench-login-") as folder, BenchSite(Path(folder)) as site:
        site.cli("people", "add", NAME)
        site.cli("people", "password", NAME, stdin=f"{PASSWORD}\n")
        return asyncio.run(_measure(site))


async def _measure(site: BenchSite) -> list[Result]:
    alone: list[float] = []
    crowded: list[float] = []
    answers: Counter[tuple[int, str]] = Counter()
    others = 0
    crowd = await asyncio.create_subprocess_exec(
        sys.executable,
        "-m",
        "bench.login_attempts",
        site.url,
        cwd=ROOT,
        stdin=asyncio.subprocess.PIPE,
        stdout=asyncio.subprocess.PIPE,
    )
    assert crowd.stdin is not None
    assert crowd.stdout is not None
    async with httpx.AsyncClient(base_url=site.url, trust_env=False, timeout=30) as viewer:
        await _enter(viewer, site)
        await _pages(viewer, WINDOW_S)  # templates and connections are warm
        print(f"load before: {os.getloadavg()}", file=sys.stderr)
        for number in range(ROUNDS):
            alone += await _pages(viewer, WINDOW_S)
            crowd.stdin.write(f"{WINDOW_S}\n".encode())
            other = asyncio.create_task(_log_in(site, OTHERS + number))
            window = await _pages(viewer, WINDOW_S)
            print(f"window {number + 1}: the slowest page took {max(window):.0f} ms", file=sys.stderr)
            crowded += window
            answers.update(
                {(status, wait): count for status, wait, count in json.loads(await crowd.stdout.readline())}
            )
            others += await other
            await asyncio.sleep(REST_S)
        print(f"load after: {os.getloadavg()}", file=sys.stderr)
    crowd.stdin.close()
    await crowd.wait()
    return _results(alone, crowded, answers, others)


def _results(
    alone: list[float], crowded: list[float], answers: Counter[tuple[int, str]], others: int
) -> list[Result]:
    faults = sum(count for (status, _), count in answers.items() if status >= SERVER_FAULT)
    hasty = sum(count for (status, wait), count in answers.items() if status == TOO_MANY and not wait)
    if faults or hasty:
        raise AssertionError(f"{faults} attempts failed, {hasty} were not told how long to wait: {answers}")
    print(
        f"median alone {statistics.median(alone):.1f} ms, crowded {statistics.median(crowded):.1f} ms",
        file=sys.stderr,
    )
    refused = sum(count for (status, _), count in answers.items() if status == TOO_MANY)
    tried, offered = sum(answers.values()), ATTEMPTS_PER_S * WINDOW_S * ROUNDS
    ours, floor = _p95(crowded), _p95(alone)
    return [
        Result("login_page_p95", ours, floor, "ms", BAR, ours <= BAR * floor, bar_on="ratio"),
        Result("login_attempts_answered", tried, offered, "attempts", offered, tried >= offered),
        # How many were hashed is what the bound lets through.
        Result("login_attempts_told_to_wait", refused, tried, "attempts", 1.0, refused >= 1),
        Result("login_others_let_in", others, ROUNDS, "people", OTHERS_LET_IN, others >= OTHERS_LET_IN),
    ]


async def _enter(viewer: httpx.AsyncClient, site: BenchSite) -> None:
    link = urlsplit(site.cli("people", "login-link").split()[-1])
    form = await viewer.get(link.path)
    answer = await viewer.post(link.path, data={"csrfmiddlewaretoken": csrf(form.text)})
    if answer.status_code not in {200, FOUND}:
        raise AssertionError(f"the login link was answered {answer.status_code}")


async def _log_in(site: BenchSite, address: int) -> bool:
    """Log in with the right password, amid a window; say whether that went at the first try."""
    await asyncio.sleep(WINDOW_S / 2)
    async with client_at(site.url, address) as client:
        form = {"csrfmiddlewaretoken": csrf((await client.get("/login/")).text)}
        answer = await client.post("/login/", data=form | {"login": NAME, "password": PASSWORD})
        return answer.status_code == FOUND


async def _pages(viewer: httpx.AsyncClient, seconds: float) -> list[float]:
    """Open the page so often a second, whether or not the one before has come; return milliseconds of each."""

    async def time_page() -> float:
        began = time.perf_counter()
        answer = await viewer.get(PAGE)
        if answer.status_code != 200:
            raise AssertionError(f"{PAGE} was answered {answer.status_code}")
        return (time.perf_counter() - began) * 1000

    began, tasks = time.perf_counter(), []
    for number in range(int(PAGES_PER_S * seconds)):
        await asyncio.sleep(max(0.0, began + number / PAGES_PER_S - time.perf_counter()))
        tasks.append(asyncio.create_task(time_page()))
    return await asyncio.gather(*tasks)


def _p95(values: list[float]) -> float:
    return statistics.quantiles(values, n=20)[-1]
