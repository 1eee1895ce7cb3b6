"""A web application with PostgreSQL is updated while people use it. Nobody notices."""

import json
import threading
import time
from collections.abc import Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import closing, contextmanager
from dataclasses import dataclass
from itertools import count
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

import httpx
import pytest
import yaml

from tests.support import shop_images
from tests.support.engine import connect_to_engine
from tests.support.examples import is_soak
from tests.support.services import wait_for
from tests.support.shop_images import BASE, DATABASE, POSTGRES
from tests.support.site import Site
from workers.executors.base import LABEL

pytestmark = [pytest.mark.timeout(1800), pytest.mark.usefixtures("images")]
UPDATES = 20 if is_soak() else 1
# Few enough for a machine that runs other tests too.
REQUESTS_PER_S = 10
WAIT_S = 300
DOCKERFILE = f"""FROM {BASE}
ENV PYTHONPATH=/opt/lib VERSION={{version}}
EXPOSE 8000
CMD ["python3", "-m", "uvicorn", "service:app", "--interface", "wsgi", "--host", "0.0.0.0", "--no-access-log"]
"""
HEALTH = ["CMD", "wget", "-qO-", "http://127.0.0.1:8000/health"]


@pytest.fixture(scope="module")
def images() -> Iterator[None]:
    """Flask with psycopg, and PostgreSQL, both from this machine's own files."""
    with closing(connect_to_engine()) as engine:
        shop_images.build_shop_images(engine)
        yield
        for image in (BASE, DATABASE):
            engine.images.remove(image, force=True)


@dataclass
class Project:
    """The compose project in a folder, and the site that it is applied to."""

    site: Site
    folder: Path

    def apply(self, version: int, *more: str, **web: Any) -> dict[str, Any]:
        """Apply a version and wait for its end; return what the command prints, with its exit `code`."""
        # A limit of cores, or a check in each second, would keep the application from serving so many requests.
        size = {"mem_limit": "256m"}
        check = {"interval": "30s", "timeout": "10s", "start_period": "2m", "start_interval": "1s"}
        db = {"image": DATABASE, "command": ["sh", "-c", POSTGRES], **size}
        db["healthcheck"] = {"test": ["CMD", "pg_isready", "-h", "127.0.0.1"], **check}
        usual = {"build": "web", "depends_on": {"db": {"condition": "service_healthy"}}, **size}
        usual |= {"restart": "always", "healthcheck": {"test": HEALTH, **check}}
        services = {"db": db, "web": {key: value for key, value in (usual | web).items() if value}}
        (self.folder / "web").mkdir(exist_ok=True)
        (self.folder / "web" / "Dockerfile").write_text(DOCKERFILE.format(version=version))
        (file := self.folder / "compose.yaml").write_text(
            yaml.safe_dump({"name": "shop", "services": services})
        )
        done = self.site.cli(
            "apply", "-f", str(file), "--wait", "--json", *more, check=False, timeout_s=WAIT_S
        )
        assert done.stdout, done.stderr
        return {"code": done.returncode, "told": done.stderr, **json.loads(done.stdout)}


@contextmanager
def ordering(address: str) -> Iterator[list[Future[str]]]:
    """Send orders at a steady pace, however slow the answers are. Each gives the version that has stored it."""
    url, over, orders = urlsplit(address), threading.Event(), list[Future[str]]()
    base = f"http://127.0.0.1:{url.port}"
    http = httpx.Client(base_url=base, headers={"Host": url.netloc}, trust_env=False, timeout=60)

    def order(number: int) -> str:
        try:
            answer = http.post(f"/orders/{number}")
        except httpx.HTTPError as error:
            return f"{time.strftime('%X')} {error!r}"
        return (
            answer.text
            if answer.is_success
            else f"{time.strftime('%X')} {answer.status_code} {answer.text[-300:]}"
        )

    def pace() -> None:
        began = time.monotonic()
        for number in count():
            if over.wait(began + number / REQUESTS_PER_S - time.monotonic()):
                return
            orders.append(pool.submit(order, number))

    with http, ThreadPoolExecutor(32) as pool:
        pacing = pool.submit(pace)
        try:
            yield orders
        except BaseException:
            pool.shutdown(wait=False, cancel_futures=True)  # a slow site may have thousands waiting
            raise
        finally:
            over.set()
        pacing.result()


def running(key: str) -> dict[str, list[str]]:
    """Return the ids of a deployment's running containers, by service."""
    found: dict[str, list[str]] = {}
    with closing(connect_to_engine()) as engine:
        for one in engine.api.containers(
            filters={"label": [f"{LABEL}.deployment={key}", f"{LABEL}.allocation"]}
        ):
            name = one["Labels"][f"{LABEL}.allocation"].partition("~")[0].rpartition(".")[2]
            found.setdefault(name, []).append(one["Id"])
    return found


def test_no_request_fails_and_no_order_is_lost(site: Site, tmp_path: Path) -> None:
    project = Project(site, tmp_path)
    first = project.apply(1)
    assert first["code"] == 0, first
    key, last = first["id"], UPDATES + 1
    database = running(key)["db"]
    address = site.json("publish", "shop", "web", "8000", "--to", "everybody")["address"]

    def serves(version: int) -> bool:
        return next((one.result() for one in reversed(orders) if one.done()), "") == str(version)

    with ordering(address) as orders:
        for version in range(2, last + 1):
            done = project.apply(version)
            assert (done["code"], done.get("id")) == (0, key), done
            wait_for(lambda version=version: serves(version), what=f"an answer of version {version}")
        wait_for(lambda: len(running(key)["web"]) == 1, what="the end of the former version")
        good = running(key)
        check = {"test": HEALTH, "interval": "1s", "retries": 3}
        failed = project.apply(0, environment={"FAULT": "ill"}, healthcheck=check)
        assert (failed["code"], failed["status"]) == (1, "Running"), failed
        assert "unhealthy" in json.dumps(failed)
        wait_for(lambda: running(key) == good, what="the end of the bad version")
        wait_for(lambda: sum(not one.done() for one in orders) < 10 * REQUESTS_PER_S, what="the pace")
    answers = [one.result() for one in orders]
    assert set(answers) <= {str(version) for version in range(1, last + 1)}
    assert running(key)["db"] == database
    stored = site.cli(
        "exec", "shop", "db", "--", "psql", "-Atc", "select number from orders order by 1"
    ).stdout
    assert stored.split() == [str(number) for number in range(len(orders))]
