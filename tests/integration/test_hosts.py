"""A site of three hosts under real Patroni, beside another site. Hosts are lost in turn while people work."""

import json
import os
import signal
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager, suppress
from dataclasses import dataclass, field
from datetime import datetime
from itertools import count, pairwise
from pathlib import Path

import docker
import httpx
import psycopg
import pytest
from docker.errors import DockerException

from dmsweb.testbed import cleanup
from dmsweb.testbed.rules.plan import MACHINE, PORT
from dmsweb.testbed.state import require_running_testbed
from tests.support.backups import S3_KEYS, serve_s3_bucket
from tests.support.examples import is_soak
from tests.support.live.operations import IMAGE, make_ensemble
from tests.support.require import require
from tests.support.rotation import choose_cases
from tests.support.services import wait_for
from tests.support.testbed import Bed, BedSite, create_testbed

pytestmark = pytest.mark.timeout(1_500)
AWAY_MAX_S = 120
DEPLOYMENT = "/dms/node/deployment"


class Away(Exception):
    """No host has answered."""


@dataclass
class Cluster:
    """The site of three hosts, as a client with the addresses of all of them sees it."""

    bed: Bed
    # The machines that the client cannot reach.
    silent: set[str] = field(default_factory=set)

    @property
    def hosts(self) -> list[BedSite]:
        return [self.bed.sites[0], *self.bed.workers]

    def post(self, host, path, **payload):
        headers = {"Authorization": f"Bearer {self.hosts[0].token}"}
        url = f"http://{host.address}:{PORT}/api/v1{path}"
        return httpx.post(url, json=payload, headers=headers, timeout=10, trust_env=False)

    def once(self, path, **payload):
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
        raise Away

    def ask(self, path, **payload):
        def answered():
            with suppress(Away):
                return [self.once(path, **payload)]
            return None

        return wait_for(answered, timeout_s=AWAY_MAX_S, what=f"an answer to {path}", every_s=0.5)[0]

    def rows(self, query):
        url = self.hosts[0].environment["DATABASE_URL"]
        with psycopg.connect(url, target_session_attrs="read-write", connect_timeout=3) as database:
            return database.execute(query).fetchall()

    def leader(self) -> BedSite:
        (name,) = (host["Name"] for host in self.ask("/dms/node/hosts/list")["Hosts"] if host["Leads"])
        return next(host for host in self.hosts if host.name == name)

    def primary(self) -> BedSite:
        ((address,),) = self.rows("SELECT host(inet_server_addr())")
        return next(host for host in self.hosts if host.address == address)

    def lead(self, host):
        if self.leader() is not host:
            host.cli("machines", "hand-over", host.name)
            self.whole()

    def whole(self):
        def is_whole():
            listed = self.ask("/dms/node/hosts/list")["Hosts"]
            with suppress(psycopg.OperationalError):
                return (
                    [(host["State"], host["Risks"]) for host in listed] == [("ready", [])] * 3
                    and all(host.document["ready"] for host in self.hosts)
                    and self.rows("SELECT count(*) FROM pg_stat_replication") == [(2,)]
                )
            return False

        wait_for(is_whole, timeout_s=180, what="three hosts and two standbys", every_s=1)

    def cut(self, host):
        others = [other.name for other in (*self.bed.sites, *self.bed.workers) if other is not host]
        self.silent = {host.name}
        self.bed.cli("partition", f"{host.name}|{','.join(others)}")

    def mend(self):
        self.bed.cli("heal")
        for host in self.hosts:
            if not (host.home / "run" / "site.json").exists() or not Path(host.docker[7:]).exists():
                self.bed.cli("start", host.name)
        self.silent = set()
        self.whole()

    def service(self, **node):
        key = self.ask(f"{DEPLOYMENT}/new", Ensemble=service(**node))["EnsembleID"]
        self.reached(key, "Running")
        return key

    def reached(self, key, *statuses):
        def is_there():
            return self.ask(f"{DEPLOYMENT}/status", ID=key)["Status"] in statuses

        wait_for(is_there, timeout_s=240, what=f"{key} to be {statuses}", every_s=0.5)


def service(**node):
    tree = make_ensemble("trap exit TERM; sleep 9999 & wait")
    tree["nodes"]["here"] |= node
    return json.dumps(tree)


def containers(machine, key):
    """Return the ids of a deployment's running containers on a machine; none if it is switched off."""
    with suppress(DockerException, OSError), closing(docker.APIClient(machine.docker, timeout=20)) as engine:
        return [row["Id"] for row in engine.containers(filters={"label": f"dms.deployment={key}"})]
    return []


def peer_id(machine):
    return machine.document["peer_id"]


@contextmanager
def all_the_time(turn, every_s):
    """Call `turn` again and again in a thread, and raise what it has raised."""
    over = threading.Event()

    def repeat():
        while not over.wait(every_s):
            turn()

    with ThreadPoolExecutor(1) as pool:
        running = pool.submit(repeat)
        try:
            yield
        finally:
            over.set()
        running.result()


def never_twice(bed, key):
    def look():
        machines = (*bed.sites, *bed.workers)
        # It may move between the looks at two machines, so only a second look counts.
        assert any(sum(len(containers(machine, key)) for machine in machines) <= 1 for _ in range(2))

    return all_the_time(look, 1)


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    for name in ("docker", "postgres", "patroni"):
        require(name)
    # The address of the S3 server is on the cable to the test-bed, which leads nowhere else.
    with (
        create_testbed("--nodes", "2", "--hosts", "3") as bed,
        serve_s3_bucket(
            tmp_path_factory.mktemp("s3"), require_running_testbed(bed.folder).plan.get_address(MACHINE)
        ) as address,
    ):
        first = bed.sites[0]
        first.environment = {**first.environment, **S3_KEYS}
        first.cli("site", "storage", address)
        cluster = Cluster(bed)
        cluster.whole()
        yield cluster


def test_deployments_survive_hosts_hanging_and_being_killed(site):
    kept = {host.name: site.service(peer=peer_id(host)) for host in site.hosts}
    here = {"exclude_peers": [peer_id(site.bed.sites[1])]}
    mover = site.ask(
        f"{DEPLOYMENT}/new", Ensemble=json.dumps(json.loads(service(failure_recovery="redeploy")) | here)
    )
    site.reached(mover := mover["EnsembleID"], "Running")
    site.hosts[0].cli(
        "run",
        "--every",
        "30s",
        "--if-running",
        "queue",
        "--if-missed",
        "all",
        "--name",
        "tick",
        IMAGE,
        "true",
    )
    acknowledged, numbers = {}, count()

    def deploy():
        with suppress(Away):
            task = json.dumps(make_ensemble("true", kind="task"))
            answer = site.once(f"{DEPLOYMENT}/new", Ensemble=task, Name=f"task-{next(numbers)}")
            acknowledged[answer["EnsembleID"]] = time.monotonic()

    def stored():
        return {key for (key,) in site.rows("SELECT id FROM deployments_deployment")}

    def lose(host, how):
        others = [other for other in site.hosts if other is not host]

        def running():
            return [containers(other, key) for other in others for key in (kept[other.name], mover)]

        site.lead(host)
        # The machine that was killed last is ready some seconds before its service has restarted.
        wait_for(
            lambda: all(containers(other, kept[other.name]) for other in others),
            timeout_s=60,
            what="the services",
        )
        before, had_database = running(), site.primary() is host
        site.cut(host) if how == "silent" else site.bed.cli("kill", host.name, "--machine")
        lost_at = time.monotonic()
        wait_for(lambda: site.leader() is not host, timeout_s=AWAY_MAX_S, what="another leader")
        print(f"{host.name} {how}, database {had_database}: away for {time.monotonic() - lost_at:.0f} s")
        back_at = time.monotonic()
        wait_for(lambda: max(acknowledged.values(), default=0) > back_at, timeout_s=60, what="a deployment")
        site.mend()
        assert set(acknowledged) - stored() == set()
        assert [now for now, then in zip(running(), before, strict=True) if then] == list(
            filter(None, before)
        )
        assert sum(map(len, before)) >= 2
        return had_database

    with all_the_time(deploy, 6), never_twice(site.bed, mover):
        first = site.primary()
        hosts = sorted(site.hosts, key=lambda host: host is not first)
        losses = [(host, how) for host in hosts for how in ("silent", "killed")]
        if not is_soak():
            losses = choose_cases(losses[:2], 1)  # the hardest loss: the leader with the primary database
        assert [lose(host, how) for host, how in losses][0]

    wait_for(
        lambda: len(site.ask(f"{DEPLOYMENT}/info/schedule", ID="tick")["Runs"]) > 1,
        timeout_s=60,
        what="two scheduled runs",
        every_s=1,
    )
    site.ask(f"{DEPLOYMENT}/schedule/pause", ID="tick")
    for key in acknowledged:
        site.reached(key, "Completed", "Failed")
    print("tasks:", site.rows("SELECT status, reason, count(*) FROM deployments_deployment GROUP BY 1, 2"))
    assert (
        site.rows(
            "SELECT name FROM deployments_deployment WHERE name LIKE 'task-%' GROUP BY 1 HAVING count(*) > 1"
        )
        == []
    )
    runs = site.ask(f"{DEPLOYMENT}/info/schedule", ID="tick")["Runs"]
    times = sorted(datetime.fromisoformat(run["DueAt"]) for run in runs)
    assert {(later - earlier).total_seconds() for earlier, later in pairwise(times)} == {30}
    for key in (*kept.values(), mover):
        site.reached(key, "Running")
        site.ask(f"{DEPLOYMENT}/shutdown", ID=key)
    assert len(site.rows("SELECT 1 FROM node_notice WHERE kind = 'new_leader'")) >= len(losses)


def test_a_leader_that_is_cut_off_stops_and_its_work_moves_without_running_twice(site):
    tree = json.loads(service(failure_recovery="redeploy")) | {"exclude_peers": [peer_id(site.bed.sites[1])]}
    site.reached(mover := site.ask(f"{DEPLOYMENT}/new", Ensemble=json.dumps(tree))["EnsembleID"], "Running")
    (former,) = (host for host in site.hosts if containers(host, mover))
    site.lead(former)
    with never_twice(site.bed, mover):
        site.cut(former)
        wait_for(lambda: site.leader() is not former, timeout_s=AWAY_MAX_S, what="another leader")
        # This machine still reaches it, as a browser in its half of the network would.
        with pytest.raises(httpx.ConnectError):
            site.post(former, f"{DEPLOYMENT}/shutdown", ID=mover)
        others = [host for host in site.hosts if host is not former]
        wait_for(
            lambda: any(containers(host, mover) for host in others), timeout_s=180, what="its move", every_s=1
        )
        site.mend()
    assert containers(former, mover) == []
    site.ask(f"{DEPLOYMENT}/shutdown", ID=mover)


def test_former_leader_that_resumes_after_a_minute_changes_nothing(site):
    former, key = site.leader(), site.service()
    # Its supervisor wakes last, so that only the database can stop its processes.
    *frozen, supervisor = sorted(
        (
            pid
            for pid in cleanup.list_member_pids([Path("/run/netns", former.netns)], "-")
            if _is_of(former, pid)
        ),
        key=lambda pid: pid == former.document["pid"],
    )
    for pid in (supervisor, *frozen):
        os.kill(pid, signal.SIGSTOP)
    try:
        site.silent, until = {former.name}, time.monotonic() + 60
        wait_for(
            lambda: site.leader() is not former and time.monotonic() > until, timeout_s=AWAY_MAX_S, every_s=2
        )
        leader = site.leader()
        for pid in frozen:
            os.kill(pid, signal.SIGCONT)
        assert site.post(former, f"{DEPLOYMENT}/shutdown", ID=key).status_code >= 500
    finally:
        for pid in (*frozen, supervisor):
            with suppress(ProcessLookupError):
                os.kill(pid, signal.SIGCONT)
    wait_for(lambda: former.document["leads"] is False, what="its new role")
    site.mend()
    assert site.leader() is leader
    assert site.ask(f"{DEPLOYMENT}/status", ID=key)["Status"] == "Running"
    site.ask(f"{DEPLOYMENT}/shutdown", ID=key)


def _is_of(machine, pid):
    """Say whether a process of a machine belongs to the site's software, and not to its engine or its database."""
    with suppress(OSError):
        words = Path(f"/proc/{pid}/cmdline").read_bytes()
        return b"dmsweb" in words or b"redis-server" in words
    return False


def test_two_sites_keep_their_work_and_their_trust_and_agree_on_statements(site):
    other, first = site.bed.sites[1], site.hosts[0]
    site.lead(first)
    other.cli("capability", "--price", "500 EUR per core")
    other.greet(first)
    first.greet(other)

    def theirs_started(**node):
        answer = other.json("deploy", "-f", "-", "--wait", "--timeout", "120", "--yes", stdin=service(**node))
        return answer["id"]

    ours = site.service(peer=peer_id(other))
    theirs = theirs_started(peer=peer_id(site.hosts[1]))
    before = containers(other, ours), containers(site.hosts[1], theirs)
    tree = json.loads(service(failure_recovery="redeploy")) | {
        "exclude_peers": [peer_id(other), peer_id(first)]
    }
    leased = other.json("deploy", "-f", "-", "--wait", "--yes", stdin=json.dumps(tree))["id"]
    with never_twice(site.bed, leased):
        site.cut(first)
        wait_for(lambda: site.leader() is not first, timeout_s=AWAY_MAX_S, what="another leader")
        wait_for(lambda: other.cli("peers", "ping", first.did, check=False).returncode == 0, timeout_s=60)
        later = [site.service(peer=peer_id(other)), theirs_started(peer=peer_id(site.hosts[2]))]
    assert all(before) and (containers(other, ours), containers(site.hosts[1], theirs)) == before

    for key in (ours, later[0]):
        site.ask(f"{DEPLOYMENT}/shutdown", ID=key)
        site.reached(key, "Completed")
    for key in (theirs, later[1], leased):
        other.cli("stop", key, "--wait")
    leader = site.leader()
    number = other.json("costs", "close", first.did)["ID"]
    wait_for(lambda: other.json("costs", "show", number)["State"] == "unpaid", timeout_s=90, every_s=2)
    signed = {machine.cli("costs", "show", number, "--signed").stdout for machine in (leader, other)}
    assert len(signed) == 1
    site.mend()
