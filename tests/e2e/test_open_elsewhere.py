"""Ports of what runs on another site: reached as if it ran here, and by nobody else."""

from __future__ import annotations

import hashlib
import json
import os
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest
from playwright.sync_api import expect

from tests.e2e.browser import log_in, open_window, run_chromium
from tests.support.engine import connect_to_engine
from tests.support.envelopes import make_rest_client
from tests.support.live.forwarding import SERVES, exchange_data, forward_port
from tests.support.live.operations import IMAGE, deploy, make_ensemble, shut_down, wait_for_status
from tests.support.live.site_pair import sites
from tests.support.require import require
from tests.support.services import wait_for
from tests.support.site import Site
from workers.images.base_files import build_host_tools_layer, list_shared_libraries

__all__ = ["sites"]

pytestmark = pytest.mark.xdist_group("open_elsewhere")
BLOB_BYTES = 20 << 20


@pytest.fixture(scope="module")
def deployment(sites: tuple[Site, Site]) -> Iterator[str]:
    asking, _ = sites
    made = deploy(asking, make_ensemble(SERVES, image=IMAGE), Name="echoes")
    wait_for_status(asking, made, "Running")
    yield made
    shut_down(asking, made)


def test_a_port_of_another_site_is_forwarded(sites: tuple[Site, Site], deployment: str) -> None:
    asking, providing = sites
    blob = os.urandom(BLOB_BYTES)
    with forward_port(asking, "echoes", "0:7000") as (port, _):
        assert hashlib.sha256(exchange_data(port, blob)).digest() == hashlib.sha256(blob).digest()
        # One signed message serves many connections, and each site has one entry about it.
        assert {exchange_data(port, f"{number}".encode()) for number in range(5)} == {
            b"0",
            b"1",
            b"2",
            b"3",
            b"4",
        }
        providing.cli("down")
        providing.up()
        wait_for(lambda: _again(port), what="the port after a restart of its site", every_s=0.5)
    opened = "/dms/node/deployment/open", f"/dms/ensemble/{deployment}/allocation/open"
    for site, behavior in zip((asking, providing), opened, strict=True):
        with make_rest_client(site, site.token) as http:
            assert 1 <= len(http.get("/audit/", params={"path": behavior}).json()["items"]) <= 2


def test_both_sites_show_the_deployment_in_full(sites: tuple[Site, Site], deployment: str) -> None:
    with run_chromium() as browser:
        for site, card in zip(sites, ("#parts", "#job"), strict=True):
            with open_window(browser, site) as window:
                log_in(window)
                for width in (1440, 390):
                    window.page.set_viewport_size({"width": width, "height": 900})
                    page = window.open(f"/deployments/{deployment}/details/")
                    expect(page.locator(card)).to_be_visible()
                    assert window.overflow() <= 0, (card, width)
                    # A long label must leave room for the values beside it.
                    values = page.locator(f"{card} dd").evaluate_all("all => all.map(one => one.offsetWidth)")
                    assert all(value > width / 3 for value in values), (card, width)


@pytest.fixture(scope="module")
def postgres() -> Iterator[str]:
    """An image with this machine's PostgreSQL."""
    binaries = Path(require("postgres")).resolve().parent
    version = binaries.parent.name
    layer = build_host_tools_layer()
    assert layer is not None
    programs = [binaries / name for name in ("initdb", "postgres")]
    modules = [*Path(f"/usr/lib/postgresql/{version}/lib").glob("*.so")]
    shared = [file for file in Path(f"/usr/share/postgresql/{version}").rglob("*") if file.is_file()]
    for file in {*programs, *modules, *shared, *list_shared_libraries([*programs, *modules])}:
        layer.copy(file)
    layer.add("etc/passwd", b"root:x:0:0:root:/:/bin/sh\npostgres:x:1000:1000::/tmp:/bin/sh\n")
    engine = connect_to_engine()
    start = (
        f"export PATH={binaries}:$PATH; [ -e /tmp/db ] || initdb -D /tmp/db -A trust -U postgres >/dev/null && "
        "exec postgres -D /tmp/db -h 0.0.0.0 -k /tmp -c listen_addresses='*' -c hba_file=/tmp/hba"
    )
    changes = [
        "USER postgres",
        "EXPOSE 5432",
        f"CMD {json.dumps(['sh', '-c', f'echo host all all all trust >/tmp/hba; {start}'])}",
    ]
    engine.api.import_image_from_data(
        layer.build_tar(), repository="dms-test/remote-postgres", tag="1", changes=changes
    )
    yield "dms-test/remote-postgres:1"
    engine.images.remove("dms-test/remote-postgres:1", force=True)
    engine.close()


def test_psql_reaches_a_database_on_another_site(sites: tuple[Site, Site], postgres: str) -> None:
    asking, _ = sites
    tree = make_ensemble("", image=postgres, disk="1GiB")
    one = tree["allocations"]["one"]
    del one["execution"]["cmd"]
    one["resources"] |= {"cpu": {"cores": 0.5}, "ram": {"size": "512MiB"}}
    made = deploy(asking, tree, Name="db")
    wait_for_status(asking, made, "Running")

    def query(port: int, text: str) -> str:
        words = ["psql", "-h", "127.0.0.1", "-p", str(port), "-U", "postgres", "-Atc", text]
        done = subprocess.run(words, capture_output=True, text=True, timeout=60)
        return done.stdout.strip()

    with forward_port(asking, "db", "0:5432") as (port, _):
        wait_for(lambda: query(port, "select 6 * 7") == "42", what="the database", every_s=1)
        rows = query(port, "select string_agg(i::text, ',') from generate_series(1, 1000000) i")
        assert rows == ",".join(map(str, range(1, 1_000_001)))
        started = query(port, "select pg_postmaster_start_time()")
        asking.cli("restart", "db")
        wait_for(
            lambda: (found := query(port, "select pg_postmaster_start_time()")) and found != started,
            what="the database after its restart",
            every_s=1,
            timeout_s=60,
        )
    shut_down(asking, made)


def _again(port: int) -> bool:
    try:
        return exchange_data(port, b"again") == b"again"
    except OSError:
        return False
