"""The manual's page on three hosts, typed on machines with systemd. A fourth has the bucket, and is a worker node."""

import json
import re
import sys
import textwrap
from dataclasses import dataclass

import pytest

from tests.support.backups import S3_KEYS, make_minio_environment
from tests.support.live.service import SERVICE, get_only_container
from tests.support.machine import NETWORK, Machine, boot_machines
from tests.support.require import ROOT, require
from tests.support.services import wait_for

pytestmark = pytest.mark.timeout(900)
NAME = "dms.example.org"
AWAY_MAX_S = 120
BUCKET = "import minio, sys; minio.Minio(sys.argv[1], *sys.argv[2:], secure=False).make_bucket('dms')"

CERTIFICATE = ("--cert", "/etc/etcd/dms.crt", "--key", "/etc/etcd/dms.key")
OTHER_CERTIFICATE = ("--cert", "/run/other/dms.crt", "--key", "/run/other/dms.key")
# Exit codes of curl. A port that is closed or silent gives other ones.
HANDSHAKE_FAILED, EMPTY_RESPONSE, CONNECTION_RESET = 35, 52, 56


def blocks(machine, s3):
    """Return the setup's blocks of commands, with what its reader fills in on this machine."""
    page = (ROOT / "docs/site/high-availability.md").read_text()
    text = page.partition("## Set up three hosts")[2].partition("\n## ")[0]
    filled = {
        "ADDRESS=10.0.0.1": f"ADDRESS={machine.address}",
        "10.0.0": NETWORK,
        "https://s3.example.org": f"http://{s3}",
        "=ID ": f"={S3_KEYS['AWS_ACCESS_KEY_ID']} ",
        "=KEY ": f"={S3_KEYS['AWS_SECRET_ACCESS_KEY']} ",
        # The machines have no way out, and have the packages of this one.
        "apt-get install": "dpkg --status >/dev/null",
        # They have no logins for each other either, so `copy_certificate` does this step.
        "scp -rp /etc/etcd": ":",
    }
    for example, value in filled.items():
        assert example in text
        text = text.replace(example, value)
    return [textwrap.dedent(block) for block in re.findall(r"(?:^    .*\n)+", text, re.MULTILINE)]


def typed(machine, lines):
    return machine.run("bash", "-eo", "pipefail", "-c", f"cd '{ROOT}'\n{lines}").stdout


def join(machine, invitation):
    typed(machine, re.search(r"\./dms site install .*", invitation)[0])


def copy_certificate(source, target):
    archive = typed(source, "tar -C /etc -c etcd | base64")
    target.run("sh", "-c", "base64 -d | tar -C /etc -x", stdin=archive)


def run_curl(host, prefix, url, *options):
    """Request a URL from the network that the command `prefix` enters, and return curl's exit code."""
    # With TLS 1.3 a refusal follows the handshake, and the exit code varies.
    curl = ("curl", "-skf", "--http1.1", "--tls-max", "1.2", "--max-time", "20")
    return host.run(*prefix, *curl, *options, url, check=False).returncode


def assert_refuses_strangers(host, prefix, endpoint):
    assert run_curl(host, prefix, f"http://{endpoint}") in (EMPTY_RESPONSE, CONNECTION_RESET)
    assert run_curl(host, prefix, f"https://{endpoint}") == HANDSHAKE_FAILED
    assert run_curl(host, prefix, f"https://{endpoint}", *OTHER_CERTIFICATE) == HANDSHAKE_FAILED


def assert_requires_certificate(host, prefix, endpoint):
    assert_refuses_strangers(host, prefix, endpoint)
    assert run_curl(host, prefix, f"https://{endpoint}", *CERTIFICATE) == 0


def bucket_on(machine):
    address = f"{machine.address}:9000"
    variables = [f"--setenv={name}={value}" for name, value in make_minio_environment("/root").items()]
    machine.run("systemd-run", *variables, require("minio"), "server", "--address", address, "/run/s3")
    ready = ("curl", "-sf", f"http://{address}/minio/health/cluster")
    wait_for(lambda: not machine.run(*ready, check=False).returncode, timeout_s=60, every_s=1, what="MinIO")
    machine.run(sys.executable, "-c", BUCKET, address, *S3_KEYS.values())
    return address


@dataclass
class Lab:
    hosts: list[Machine]
    worker: Machine
    token: str = ""

    def listed(self):
        """Return the hosts as curl gets them under the site's name; none while the site is away."""
        url = f"https://{NAME}:8765/api/v1/dms/node/hosts/list"
        curl = ("curl", "-skf", "--connect-timeout", "10", "--max-time", "30", "--json", "{}")
        answer = self.worker.run(*curl, "-H", f"Authorization: Bearer {self.token}", url, check=False)
        return [] if answer.returncode else json.loads(answer.stdout)["Hosts"]

    def leader(self, but=None):
        def leading():
            names = [host["Name"] for host in self.listed() if host["Leads"]]
            return next((host for host in self.hosts if host.name in names and host is not but), None)

        return wait_for(leading, timeout_s=AWAY_MAX_S, every_s=2, what="a leader")

    def wait_until_whole(self):
        def is_whole():
            return [(host["State"], host["Risks"]) for host in self.listed()] == [("ready", [])] * 3

        wait_for(is_whole, timeout_s=180, every_s=2, what="three hosts without a risk")

    def deploy_on(self, machine, host, name):
        nodes = json.loads(typed(host, "dms get nodes --json"))["items"]
        (peer,) = (node["peer_id"] for node in nodes if node["name"] == machine.name)
        deploy = ("dms", "deploy", "-f", "-", "--name", name, "--queue", "--wait")
        host.run(*deploy, stdin=SERVICE.format(peer=peer))


def follow_the_guide(lab):
    first, second, third = lab.hosts
    s3 = bucket_on(lab.worker)
    for machine in (*lab.hosts, lab.worker):
        machine.run(
            "tee", "-a", "/etc/hosts", stdin="".join(f"{host.address} {NAME}\n" for host in lab.hosts)
        )
        machine.drop_databases()  # as `create_main_cluster = false` leaves a machine
        machine.run("systemctl", "start", "docker")

    def type_block(host, number):
        # The reader's shell keeps the variables of the page's first line.
        page = blocks(host, s3)
        return typed(host, f"{page[0].splitlines()[0]}\n{page[number]}")

    for host in lab.hosts:
        type_block(host, 0)
    type_block(first, 1)
    for host in (second, third):
        copy_certificate(first, host)
    for host in lab.hosts:
        type_block(host, 2)
    members = ("patronictl", "-c", "/etc/patroni/config.yml", "list")
    wait_for(lambda: "Sync Standby" in first.run(*members, check=False).stdout, timeout_s=120, every_s=3)
    join(second, type_block(first, 3))
    join(third, typed(first, "dms machines invite --host"))
    for host in lab.hosts:
        typed(first, f"dms machines onboard --node {host.name}")


@pytest.fixture(scope="module")
def lab():
    for name in ("root", "docker", "postgres", "patroni"):
        require(name)
    with boot_machines(["one", "two", "three", "four"]) as (*hosts, worker):
        lab = Lab(hosts, worker)
        follow_the_guide(lab)
        lab.token = typed(hosts[0], "dms people token admin").strip()
        join(worker, typed(hosts[0], "dms machines invite --worker"))
        typed(hosts[0], "dms machines onboard --node four --cpu 1 --ram 3GiB --disk 1GiB --no-gpu")
        lab.deploy_on(lab.worker, hosts[0], "before")
        lab.wait_until_whole()
        yield lab


def test_etcd_and_patroni_refuse_a_workload(lab):
    first, _, host = lab.hosts
    addresses = [machine.address for machine in lab.hosts]
    typed(host, f"sh deploy/hosts/create-certificate.sh /run/other {' '.join(addresses)}")
    lab.deploy_on(host, first, "neighbour")
    try:
        # BusyBox cannot present a certificate, so the machine's curl runs in the workload's network.
        pid = host.run("docker", "inspect", "-f", "{{.State.Pid}}", get_only_container(host)).stdout.strip()
        in_workload = ("nsenter", "--target", pid, "--net")
        # Other hosts see the address of the workload's host, which an address filter would admit.
        assert_requires_certificate(host, in_workload, f"{first.address}:2380/version")
        for machine in (host, first):
            assert_requires_certificate(host, in_workload, f"{machine.address}:8008/patroni")
        # Its own host sees the container's address, from which etcd does not even accept the right certificate.
        assert_refuses_strangers(host, in_workload, f"{host.address}:2380/version")
    finally:
        typed(first, "dms delete --stop neighbour")
    # A container with `network_mode: host` has the machine's own network.
    for endpoint in ("127.0.0.1:2379/v2/keys", f"{host.address}:2380/version"):
        assert_requires_certificate(host, (), endpoint)


def test_only_etcd_and_patroni_can_read_the_key(lab):
    for host in lab.hosts:
        readers = [
            user
            for user in ("etcd", "postgres", "dms", "nobody")
            if not host.run(
                "runuser", "-u", user, "--", "test", "-r", "/etc/etcd/dms.key", check=False
            ).returncode
        ]
        assert readers == ["etcd", "postgres"], host.name


def test_etcd_and_patroni_have_the_same_cpu_weight_as_the_site(lab):
    for host in lab.hosts:
        weights = typed(host, "systemctl show --value --property CPUWeight dms etcd patroni").split()
        assert weights == ["2000"] * 3, host.name


def test_the_site_and_its_worker_node_go_on_without_the_first_machine(lab):
    first, container = lab.hosts[0], get_only_container(lab.worker)
    assert lab.leader() is first
    first.run("ip", "link", "set", "eth0", "down")
    try:
        leader = lab.leader(but=first)
        lab.deploy_on(lab.worker, leader, "after")
        assert typed(leader, "dms exec before echo there") == "there\n"
        assert container in typed(lab.worker, "docker ps -q")
    finally:
        first.run("ip", "link", "set", "eth0", "up")
    lab.wait_until_whole()


def test_a_leader_hands_over_and_is_a_host_again_after_its_restart(lab):
    former = lab.leader()
    typed(former, blocks(former, "")[4])
    leader = lab.leader(but=former)
    former.run("systemctl", "restart", "dms")
    lab.wait_until_whole()
    assert lab.leader() is leader
    assert typed(former, "dms exec before echo there") == "there\n"
