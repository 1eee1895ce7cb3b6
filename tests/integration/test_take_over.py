"""One instance takes over from another on the real engine: names, addresses, fronts, open connections and readiness."""

import http.client
import shutil
import socket
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from dataclasses import replace

import pytest
from django.utils import timezone

from capabilities.config.numbers import NUMBERS
from deployments.engine import instances
from deployments.engine.advance import deployment_advance
from deployments.ensemble.workload.model import KEEP
from deployments.models import Allocation, Deployment
from deployments.services.stop import request_deployment_stop
from deployments.statements.requests import AskedForBy, StopRequested
from tests.support import runner as run
from tests.support import versions
from tests.support.executors.stepped_site import site
from tests.support.executors.take_over import (
    CHECK,
    PORTS,
    Tree,
    VersionedDeployment,
    count_answers,
    fetch_version,
    image,
    make_allocation,
    make_web_service,
    read_version,
    request_version,
    shop,
)
from tests.support.services import find_free_port
from workers.networks.names import tool
from workers.runner import names

pytestmark = [pytest.mark.django_db(transaction=True), pytest.mark.usefixtures("image")]
__all__ = ["image", "shop", "site"]

FETCH = "import sys, urllib.request; print(urllib.request.urlopen(sys.argv[1]).read())"


def proxy() -> Tree:
    return make_allocation(*versions.PROXY, depends_on=["web"])


def test_nginx_loses_no_request_during_any_kind_of_upstream_replacement(shop: VersionedDeployment):
    db, uses_db = make_web_service("db"), {"execution": {"environment": ["DB=db"]}}
    shop.deploy(db=db, web=make_web_service("v1", **uses_db), proxy=proxy())
    first, ids = shop.row("web"), [shop.container(shop.row(name)).id for name in ("db", "proxy")]
    shop.site.until(lambda: read_version(shop.inner("proxy")) == "v1", "the first answer")
    with count_answers(shop.inner("proxy")) as seen:
        shop.apply(db=db, web=make_web_service("v2", 2, **uses_db), proxy=proxy())
        second = shop.successor()
        assert shop.resolved("web", by="db") == {first.priv_addr}
        shop.settled()
        assert shop.resolved("web", by="db") == {second.priv_addr} == {shop.row("web").priv_addr}
    assert set(seen) == {"v1", "v2"}, seen

    # A newcomer gets none of the addresses that nginx may know.
    third = make_web_service("v3", update={"order": "stop-first"}, **uses_db)
    shop.apply(db=db, web=third, proxy=proxy(), new=make_web_service("new"))
    shop.settled()
    assert shop.row("web").priv_addr == second.priv_addr
    assert shop.row("new").priv_addr not in {first.priv_addr, second.priv_addr}
    assert read_version(shop.inner("proxy")) == "v3"
    assert [shop.container(shop.row(name)).id for name in ("db", "proxy")] == ids


def test_a_slow_request_is_answered_before_the_signal_and_an_idle_connection_delays_nothing(
    shop: VersionedDeployment, monkeypatch
):
    monkeypatch.setattr(names, "NUMBERS", replace(NUMBERS, allocation_drain_s=50))
    shop.deploy(web=make_web_service("v1", healthcheck=CHECK))
    old, place = shop.row("web"), shop.inner("web")
    with closing(http.client.HTTPConnection(*place)) as idle, ThreadPoolExecutor(1) as pool:
        assert request_version(idle).startswith("v1")
        shop.apply(web=make_web_service("v2", healthcheck=CHECK))
        new = shop.successor()
        while shop.row("web") != new:  # without the turn that would stop the old one
            shop.site.runner.dispatch_due_checks()
            run.resume_work(shop.site.node, lambda assignment: assignment.wish != "stop")
        slow, begun = pool.submit(fetch_version, place, "/slow"), time.monotonic()
        shop.settled()
        assert slow.result().startswith("v1")
        assert time.monotonic() - begun < 50
    old.refresh_from_db()
    assert old.status == "terminated"


def test_load_balancer_keeps_name_and_ports_through_an_update_and_its_own_crash(shop: VersionedDeployment):
    shop.ports, order = PORTS, {"update": {"order": "start-first"}, "healthcheck": CHECK}
    shop.deploy(web=make_web_service("v1", **order), proxy=proxy())
    (front,), place = shop.fronts(), shop.public("web")
    assert front.attrs["HostConfig"]["ReadonlyRootfs"]
    # Bits 12 and 13 are NET_ADMIN and NET_RAW.
    assert b"CapBnd:\t0000000000003000\n" in front.exec_run(["cat", "/proc/1/status"]).output
    with closing(socket.socket(type=socket.SOCK_DGRAM)) as flow:
        flow.settimeout(10)
        flow.connect(shop.public("web", "udp"))
        flow.send(b"?")
        assert flow.recv(9) == b"v1"
        with count_answers(place) as outside, count_answers(shop.inner("proxy")) as inside:
            shop.apply(web=make_web_service("v2", 2, **order), proxy=proxy())
            shop.successor()
            shop.settled()
        assert set(outside) == set(inside) == {"v1", "v2"}, (outside, inside)
        flow.send(b"?")
        assert flow.recv(9) == b"v2"
    assert shop.fronts() == [front]
    external = shop.site.docker.list_external_containers(shop.site.node.identity.did)
    assert front.id not in {one.container_id for one in external}

    front.kill()
    front.wait()
    run.reconcile_executions(shop.site.node)
    assert read_version(place) == read_version(shop.inner("proxy")) == "v2"

    request_deployment_stop(shop.deployment, StopRequested("alice"))
    shop.site.until(lambda: Deployment.objects.get(pk=shop.deployment.pk).completed_at is not None, "its end")
    assert shop.fronts() == []


def test_added_replica_shares_the_load_while_healthy_and_the_first_keeps_its_port_and_address(
    shop: VersionedDeployment,
):
    shop.ports, check = PORTS[:1], CHECK | {"retries": 1, "on_unhealthy": "keep"}
    shop.deploy(web=make_web_service("v1", healthcheck=check), proxy=proxy())
    first, place = shop.container(shop.row("web")).id, shop.public("web")
    with count_answers(place) as seen:
        shop.apply(web=make_web_service("v1", replicas=2, healthcheck=check), proxy=proxy())
        shop.settled()
    assert (set(seen), shop.container(shop.row("web")).id) == ({"v1"}, first)
    run.reconcile_executions(shop.site.node)  # the worker's task, which nobody runs here
    common = shop.public("web-2")
    assert list(Counter(fetch_version(common) for _ in range(4)).values()) == [2, 2]
    assert shop.resolved("web-2", by="proxy") == {shop.row("web-2").priv_addr}

    fetch_version(shop.inner("web-2"), "/ill")
    shop.site.until(lambda: shop.row("web-2").health == "unhealthy", "the replica to be unhealthy")
    run.reconcile_executions(shop.site.node)
    assert {fetch_version(common) for _ in range(4)} == {fetch_version(shop.inner("web"))}
    fetch_version(shop.inner("web-2"), "/well")
    shop.site.until(lambda: shop.row("web-2").health == "healthy", "the replica to be healthy")

    # While the first replica is down, the load balancer answers at its address.
    address, (front,) = shop.row("web").priv_addr, shop.fronts()
    routes = ["cat", "/proc/net/fib_trie"]
    shop.container(shop.row("web")).kill()
    shop.site.until(lambda: shop.row("web").status == "failed", "its end")
    assert f"{address}\n" in front.exec_run(routes).output.decode()
    assert read_version(shop.inner("proxy")) == "v1"
    instances.request_next_attempt(shop.deployment, shop.row("web"), AskedForBy("alice"), timezone.now())
    deployment_advance(shop.deployment.pk)
    shop.settled()
    assert shop.row("web").priv_addr == address
    assert f"{address}\n" not in front.exec_run(routes).output.decode()

    # A container cannot gain a port, so the first replica's port needs a new load balancer.
    shop.apply(web=make_web_service("v2", replicas=2, healthcheck=check), proxy=proxy())
    shop.settled()
    run.reconcile_executions(shop.site.node)
    assert (shop.public("web"), shop.public("web-2")) == (place, common)
    assert [len({fetch_version(port) for _ in range(4)}) for port in (place, common)] == [2, 2]


@pytest.mark.parametrize(
    ("kept", "answer"), [(False, "v1"), pytest.param(True, "refused", marks=pytest.mark.soak)]
)
def test_a_neighbour_reaches_a_fixed_public_port_by_name_unless_the_file_is_for_compose(
    shop: VersionedDeployment, kept, answer
):
    public = find_free_port()
    shop.ports = [PORTS[0] | {"public": f"127.0.0.1:{public}"}]
    shop.deploy(
        web=make_web_service("v1", execution={KEEP: kept} if kept else {}),
        caller=make_allocation("sleep", "600"),
    )
    _, said = shop.container(shop.row("caller")).exec_run(["python3", "-c", FETCH, f"http://web:{public}/"])
    assert answer in said.decode()


def test_takeover_waits_for_the_open_port_and_is_repaired_after_a_worker_crash(
    shop: VersionedDeployment, settings
):
    shop.deploy(web=make_web_service("v1"), proxy=proxy())
    shop.site.until(lambda: read_version(shop.inner("web")) == "v1", "the first answer")
    shutil.rmtree(settings.DMS_HOME.root / "work" / "addresses")
    shop.apply(
        web=make_allocation("sh", "-c", "until test -e /tmp/go; do sleep 0.1; done; exec service v2 0"),
        proxy=proxy(),
    )
    new = shop.successor()
    # It waits for the port that its predecessor had open, and for no other.
    shop.site.until(lambda: bool(Allocation.objects.get(pk=new.pk).progress), "a word about the port")
    new.refresh_from_db()
    assert (new.progress, new.up_at, new.exposed) == ("waits until it opens port 8080/tcp", None, "8080 9999")
    # The worker had disconnected the container in order to give it its names.
    (network,) = shop.container(new).attrs["NetworkSettings"]["Networks"]
    shop.engine.api.disconnect_container_from_network(shop.container(new).id, network)
    shop.container(new).exec_run(["touch", "/tmp/go"])
    shop.settled()
    assert (shop.row("web").progress, read_version(shop.inner("web"))) == ("", "v2")
    assert shop.resolved("web", by="proxy") == {new.priv_addr}
    assert read_version(shop.inner("proxy")) == "v2"

    shop.container(new).kill()
    shop.site.until(lambda: shop.row("web").status == "failed", "its end")
    instances.request_next_attempt(shop.deployment, shop.row("web"), AskedForBy("alice"), timezone.now())
    deployment_advance(shop.deployment.pk)
    shop.settled()
    shop.container(shop.row("web")).exec_run(["touch", "/tmp/go"])
    shop.site.until(lambda: read_version(shop.inner("proxy")) == "v2", "an answer at the first address")
    assert shop.row("web").priv_addr == new.priv_addr


def test_replicas_run_without_a_load_balancer_if_the_kernel_lacks_support(
    shop: VersionedDeployment, monkeypatch
):
    monkeypatch.setattr(tool, "PROBE", [("balance", ["no address"])])
    shop.ports = PORTS[:1]
    shop.deploy(web=make_web_service("v1", replicas=2, healthcheck=CHECK), proxy=proxy())
    assert shop.fronts() == []
    assert shop.row("web-2").warnings.startswith("it has no load balancer, because the kernel refuses")
    assert shop.resolved("web", by="proxy") == {shop.row(name).priv_addr for name in ("web-1", "web-2")}
    assert read_version(shop.public("web-1")) == "v1"
