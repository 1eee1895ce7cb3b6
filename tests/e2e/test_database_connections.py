"""Four web processes and two workers stay below the hundred connections that PostgreSQL accepts."""

from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import httpx
import psycopg
import pytest

from tests.support.engine import connect_to_engine
from tests.support.envelopes import Signer
from tests.support.live.operations import deploy, make_ensemble, onboard_when_free, shut_down, wait_for_status
from tests.support.live.timers import QUICK_TIMERS
from tests.support.services import wait_for
from tests.support.site import Site, running_site

PROCESSES = {"DMS_WEB_PROCESSES": "4", "DMS_WORKER_PROCESSES": "2"}
# PostgreSQL keeps three for its superusers.
ACCEPTED = 97
CLIENTS, REQUESTS, FOLLOWERS = 128, 384, 60


@pytest.fixture
def site(postgres_spare_url: str) -> Iterator[Site]:
    connect_to_engine().close()
    with running_site(QUICK_TIMERS | PROCESSES | {"DATABASE_URL": postgres_spare_url}) as running:
        onboard_when_free(running)
        yield running


def test_followed_logs_requests_and_messages_leave_connections_free(
    site: Site, postgres_spare_url: str
) -> None:
    key, signer = deploy(site, make_ensemble("echo here; sleep 600")), Signer.of_node(site)
    headers = {"Authorization": f"Bearer {site.token}"}
    # Without kept connections, the requests reach all processes.
    limits = httpx.Limits(max_connections=None, max_keepalive_connections=0)
    with ExitStack() as stack:
        stack.callback(shut_down, site, key)
        wait_for_status(site, key, "Running")
        database = stack.enter_context(psycopg.connect(postgres_spare_url, autocommit=True))
        http = stack.enter_context(
            httpx.Client(
                base_url=f"{site.url}/api/v1", headers=headers, limits=limits, timeout=60, trust_env=False
            )
        )

        def connections() -> int:
            asked = "SELECT numbackends FROM pg_stat_database WHERE datname = current_database()"
            return int(database.execute(asked).fetchall()[0][0])

        def most_during(request: Callable[[], httpx.Response]) -> int:
            def once(_: int) -> int:
                request().raise_for_status()
                return connections()

            with ThreadPoolExecutor(CLIENTS) as pool:
                return max(pool.map(once, range(REQUESTS)))

        path = f"/allocations/{key}_here.one/logs/?follow=true"
        logs = [stack.enter_context(http.stream("GET", path)).iter_lines() for _ in range(FOLLOWERS)]
        assert all("here" in next(log) for log in logs)
        wait_for(lambda: connections() < FOLLOWERS, what="followers without connections")
        assert most_during(lambda: http.get("/deployments/")) < ACCEPTED
        messages = [signer.envelope("/dms/node/peers/list", ahead_s=240).to_json() for _ in range(REQUESTS)]
        assert most_during(lambda: http.post("/actor/invoke", content=messages.pop())) < ACCEPTED
