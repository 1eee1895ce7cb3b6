"""List requests a second that one and that two web processes answer, on PostgreSQL with 1,000 deployments.

The floor is the figure of one process. The clients and PostgreSQL run on the same machine and take a part of its cores.

With eight clients, one process answers 50 requests a second, and two answer 86.
"""

import os
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from http import HTTPStatus
from http.client import HTTPConnection
from pathlib import Path
from urllib.parse import urlsplit

from bench.result import Result
from bench.site import BenchSite
from tests.support.services import run_postgres

PATH = "/api/v1/deployments/"
DEPLOYMENTS = 1_000
CLIENTS = 8
TURNS = 2
WARM_S, MEASURED_S = 2.0, 6.0


def run() -> list[Result]:
    """Measure both in turns, and return the best rate of each."""
    rates: dict[int, list[float]] = {1: [], 2: []}
    with run_postgres() as url:
        os.environ["DATABASE_URL"] = url
        _fill()
        for processes in [*rates] * TURNS:
            os.environ["DMS_WEB_PROCESSES"] = str(processes)
            with BenchSite(Path(os.environ["DMS_HOME"])) as site:
                _rate(site, WARM_S)
                rates[processes].append(_rate(site, MEASURED_S))
    return [Result("web-two-processes", max(rates[2]), max(rates[1]), "list requests/s")]


def _fill() -> None:
    """Prepare the site, and give it deployments that have ended: its worker would take up any others."""
    from dmsweb.setup.prepare import prepare

    prepare(lambda text: None)
    from django.db import connection
    from django.utils import timezone

    from bench.crowd import add
    from capabilities.models import Identity
    from deployments.models import Allocation, Deployment
    from node.models import Node

    owners = [Identity.objects.get(user__username="admin")]
    add(0, DEPLOYMENTS, node=Node.objects.get(), owners=owners, now=timezone.now())
    Deployment.objects.update(status="Completed")
    Allocation.objects.update(status=Allocation.Status.COMPLETED)
    with connection.cursor() as cursor:
        cursor.execute("ANALYZE")


def _rate(site: BenchSite, for_s: float) -> float:
    address, headers = urlsplit(site.url).netloc, {"Authorization": f"Bearer {site.token}"}
    begun = time.monotonic()

    def client(_: int) -> int:
        answered = 0
        while time.monotonic() < begun + for_s:
            # A kept connection would stay with the process that accepted it.
            with closing(HTTPConnection(address, timeout=60)) as link:
                link.request("GET", PATH, headers=headers)
                answer = link.getresponse()
                answer.read()
            if answer.status != HTTPStatus.OK:
                raise RuntimeError(f"{PATH}: {answer.status}")
            answered += 1
        return answered

    with ThreadPoolExecutor(CLIENTS) as pool:
        return sum(pool.map(client, range(CLIENTS))) / (time.monotonic() - begun)
