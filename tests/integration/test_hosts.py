"""A site of three hosts under real Patroni, with a bucket and a worker node.

The tests follow each other: the leader is cut off with the primary database, and returns. Then a host leaves.
"""

import json
import re
from contextlib import suppress
from dataclasses import dataclass, field

import httpx
import psycopg
import pytest

from capabilities.key.rules import keystore
from capabilities.key.rules.did import encode_did_key
from dmsweb.home import Home
from dmsweb.launch.hosts.kit import FILES
from dmsweb.testbed.rules import MACHINE, PORT
from dmsweb.testbed.state import require_running_testbed
from tests.support.backups import S3_KEYS, serve_s3_bucket
from tests.support.live.storage_task import run_printing_task
from tests.support.multisite.worker_machines import deploy_ensemble, list_containers, make_ensemble
from tests.support.require import require
from tests.support.services import wait_for
from tests.support.testbed import Bed, BedSite, create_testbed

pytestmark = pytest.mark.timeout(600)
AWAY_MAX_S = 120
DEPLOYMENT = "/dms/node/deployment"


class NoHostAnswersError(Exception):
    """No host has answered."""


@dataclass
class Cluster:
    """The site of three hosts, as a client with the addresses of all of them sees it."""

    bed: Bed
    # The machines that the client cannot reach.
    silent: set[str] = field(default_factory=set)

    @property
    def hosts(self) -> list[BedSite]:
        return [self.bed.sites[0], *self.bed.workers[:2]]

    def post(self, host, path, **payload):
        headers = {"Authorization": f"Bearer {self.hosts[0].token}"}
        url = f"http://{host.address}:{PORT}/api/v1{path}"
        return httpx.post(url, json=payload, headers=headers, timeout=10, trust_env=False)

    def ask_once(self, path, **payload):
        for host in (host for host in self.hosts if host.name not in self.silent):
            with suppress(httpx.ConnectError):
                try:
                    answer = self.post(host, path, **payload)
                except httpx.TimeoutException, httpx.ReadError, httpx.RemoteProtocolError:
                    break
                if answer.status_code >= 500:
                    break
                assert answer.status_code == 200, answer.text
                return answer.json()
        raise NoHostAnswersError

    def ask(self, path, **payload):
        def answered():
            with suppress(NoHostAnswersError):
                return [self.ask_once(path, **payload)]
            return None

        return wait_for(answered, timeout_s=AWAY_MAX_S, what=f"an answer to {path}", every_s=0.5)[0]

    def query(self, query):
        url = self.hosts[0].environment["DATABASE_URL"]
        with psycopg.connect(url, target_session_attrs="read-write", connect_timeout=3) as database:
            return database.execute(query).fetchall()

    def get_leader(self) -> BedSite:
        (name,) = (host["Name"] for host in self.ask("/dms/node/hosts/list")["Hosts"] if host["Leads"])
        return next(host for host in self.hosts if host.name == name)

    def get_primary(self) -> BedSite:
        ((address,),) = self.query("SELECT host(inet_server_addr())")
        return next(host for host in self.hosts if host.address == address)

    def hand_over_to(self, host):
        if self.get_leader() is not host:
            host.cli("machines", "hand-over", host.name)
            self.wait_until_whole()

    def wait_until_whole(self):
        def is_whole():
            listed = self.ask("/dms/node/hosts/list")["Hosts"]
            with suppress(psycopg.OperationalError):
                return (
                    [(host["State"], host["Risks"]) for host in listed] == [("ready", [])] * 3
                    and all(host.document["ready"] for host in self.hosts)
                    and self.query("SELECT count(*) FROM pg_stat_replication") == [(2,)]
                )
            return False

        wait_for(is_whole, timeout_s=180, what="three hosts and two standbys", every_s=1)

    def cut_off(self, host):
        others = [other.name for other in (*self.bed.sites, *self.bed.workers) if other is not host]
        self.silent = {host.name}
        self.bed.cli("partition", f"{host.name}|{','.join(others)}")

    def heal(self):
        self.bed.cli("heal")
        self.silent = set()
        self.wait_until_whole()


def make_service(name, machine):
    return make_ensemble(name, peer=machine.document["peer_id"])


def list_container_ids(cluster):
    return {
        container.id
        for machine in (*cluster.bed.sites, *cluster.bed.workers)
        for container in list_containers(machine)
    }


def list_stored_dids(host):
    passphrase = Home(host.home).get_passphrase()
    keys = (
        keystore.unseal_key(keystore.read_keystore(path), passphrase)
        for path in host.home.glob("key/dms.json*")
    )
    return [encode_did_key(key.public) for key in keys]


def find_site_secrets(host):
    return [name for name in (*FILES, "secrets/cli-token") if (host.home / name).exists()]


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    """The site with all its hosts."""
    for name in ("docker", "postgres", "patroni"):
        require(name)
    # The address of the S3 server is on the cable to the test-bed, which leads nowhere else.
    with (
        create_testbed("--nodes", "1", "--hosts", "3", "--workers", "1") as bed,
        serve_s3_bucket(
            tmp_path_factory.mktemp("s3"), require_running_testbed(bed.folder).plan.get_address(MACHINE)
        ) as address,
    ):
        first = bed.sites[0]
        first.environment = {**first.environment, **S3_KEYS}
        first.cli("site", "storage", address)
        cluster = Cluster(bed)
        cluster.wait_until_whole()
        yield cluster


@dataclass
class Loss:
    """The host that was cut off, and what the site had before."""

    host: BedSite
    containers: set[str]
    bundle: str


@pytest.fixture(scope="module")
def loss(cluster, tmp_path_factory):
    """Cut off the hardest host to lose: the one with the primary database, while it leads."""
    host, worker = cluster.get_primary(), cluster.bed.workers[2]
    cluster.hand_over_to(host)
    folder = tmp_path_factory.mktemp("before")
    (folder / "pages").mkdir()
    (folder / "pages" / "index").write_text("uploaded\n")
    host.cli("secrets", "set", "word", stdin="kept")
    run_printing_task(host, folder, "before", "/in/index", '{path: /in, bundle: "${folder:pages}"}')
    (bundle,) = set(re.findall(r'"bundle": "(\w+)"', json.dumps(host.json("show", "before"))))
    deploy_ensemble(host, make_service("on-worker", worker))
    containers = list_container_ids(cluster)
    cluster.cut_off(host)
    wait_for(lambda: cluster.get_leader() is not host, timeout_s=AWAY_MAX_S, what="another leader")
    return Loss(host, containers, bundle)


def test_joining_worker_node_follows_the_leader_before_it_is_ready(cluster):
    """A later change of its role would kill the worker, and the first deployment could find the node lost."""
    worker = cluster.bed.workers[2]
    assert (worker.document["ready"], worker.document["leads"]) == (True, False)
    assert worker.log("worker").count(" ready.") == 1


def test_leader_that_is_cut_off_takes_no_more_requests(cluster, loss):
    # This machine still reaches it, as a browser in its half of the network would.
    with pytest.raises(httpx.ConnectError):
        cluster.post(loss.host, f"{DEPLOYMENT}/shutdown", ID="on-worker")
    assert cluster.get_primary() is not loss.host


def test_new_leader_has_the_uploads_and_secrets_and_reaches_the_worker_node(cluster, loss, tmp_path):
    leader = cluster.get_leader()
    wait_for(
        lambda: leader.cli("exec", "on-worker", "--", "echo", "there", check=False).stdout == "there\n",
        timeout_s=AWAY_MAX_S,
        what="the worker node",
    )
    tree = json.loads(make_service("after", cluster.bed.workers[2]))
    tree["allocations"]["box"]["execution"] |= {
        "environment": ["WORD=${secret:word}"],
        "files": [{"path": "/in", "bundle": loss.bundle}],
    }
    deploy_ensemble(leader, json.dumps(tree))
    assert (
        leader.cli("exec", "after", "--", "sh", "-c", 'test "$WORD" = kept && cat /in/index').stdout
        == "uploaded\n"
    )


def test_returning_host_becomes_a_standby_and_no_write_or_container_is_lost(cluster, loss):
    leader = cluster.get_leader()
    leader.cli("secrets", "set", "late", stdin="written")
    cluster.heal()

    assert cluster.get_leader() is leader
    assert "late" in leader.cli("secrets").stdout
    assert "uploaded" in leader.cli("logs", "before").stdout
    assert loss.containers <= list_container_ids(cluster)
    assert cluster.query("SELECT 1 FROM node_notice WHERE kind = 'new_leader'")


def test_host_that_hands_over_and_leaves_keeps_no_secret_of_the_site(cluster):
    former = cluster.get_leader()
    former.cli("machines", "hand-over")
    wait_for(lambda: cluster.get_leader() is not former, timeout_s=AWAY_MAX_S, what="another leader")
    cluster.wait_until_whole()
    assert "secrets/site" in find_site_secrets(former)
    assert cluster.hosts[0].did in list_stored_dids(former)

    assert "is deleted" in former.cli("worker", "leave", "--yes").stdout
    assert find_site_secrets(former) == []
    assert cluster.hosts[0].did not in list_stored_dids(former)
