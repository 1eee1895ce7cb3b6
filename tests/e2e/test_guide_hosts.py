"""The manual's commands for the database of three hosts, typed on machines with systemd.

`tests/integration/test_hosts.py` runs a site on such a database.
"""

import re
import textwrap

import pytest

from tests.support.machine import NETWORK, boot_machines
from tests.support.require import ROOT, require
from tests.support.services import wait_for

pytestmark = pytest.mark.timeout(300)
CERTIFICATE = ("--cert", "/etc/etcd/dms.crt", "--key", "/etc/etcd/dms.key")
OTHER_CERTIFICATE = ("--cert", "/run/other/dms.crt", "--key", "/run/other/dms.key")
# Exit codes of curl. A port that is closed or silent gives other ones.
HANDSHAKE_FAILED, EMPTY_RESPONSE, CONNECTION_RESET = 35, 52, 56


def read_command_blocks(machine):
    """Return the blocks of commands, with what their reader fills in on this machine."""
    page = (ROOT / "docs/site/high-availability.md").read_text()
    text = page.partition("## Set up three hosts")[2].partition("### Install the site")[0]
    filled = {
        "ADDRESS=10.0.0.1": f"ADDRESS={machine.address}",
        "10.0.0": NETWORK,
        # The machines have no way out, and have the packages of this one.
        "apt-get install": "dpkg --status >/dev/null",
        # They have no logins for each other either, so `copy_certificate` does this step.
        "scp -rp /etc/etcd": ":",
    }
    for example, value in filled.items():
        assert example in text
        text = text.replace(example, value)
    return [textwrap.dedent(block) for block in re.findall(r"(?:^    .*\n)+", text, re.MULTILINE)]


def type_commands(machine, lines):
    return machine.run("bash", "-eo", "pipefail", "-c", f"cd '{ROOT}'\n{lines}").stdout


def copy_certificate(source, target):
    archive = type_commands(source, "tar -C /etc -c etcd | base64")
    target.run("sh", "-c", "base64 -d | tar -C /etc -x", stdin=archive)


def type_block(host, number):
    # The reader's shell keeps the variables of the page's first line.
    blocks = read_command_blocks(host)
    type_commands(host, f"{blocks[0].splitlines()[0]}\n{blocks[number]}")


def run_curl(host, url, *options):
    """Request a URL from a host, and return curl's exit code."""
    # With TLS 1.3 a refusal follows the handshake, and the exit code varies.
    curl = ("curl", "-skf", "--http1.1", "--tls-max", "1.2", "--max-time", "20")
    return host.run(*curl, *options, url, check=False).returncode


@pytest.fixture(scope="module")
def hosts():
    for name in ("root", "postgres", "patroni"):
        require(name)
    with boot_machines(["one", "two", "three"]) as machines:
        first, *others = machines
        for host in machines:
            host.drop_databases()  # as `create_main_cluster = false` leaves a machine
            type_block(host, 0)
        type_block(first, 1)
        for host in others:
            copy_certificate(first, host)
        for host in machines:
            type_block(host, 2)
        members = ("patronictl", "-c", "/etc/patroni/config.yml", "list")
        wait_for(lambda: "Sync Standby" in first.run(*members, check=False).stdout, timeout_s=120, every_s=3)
        yield machines


def test_etcd_and_patroni_require_the_certificate_even_from_a_host(hosts):
    """A workload has the address of its host, and with `network_mode: host` also its loopback."""
    first, _, host = hosts
    addresses = " ".join(machine.address for machine in hosts)
    type_commands(host, f"sh deploy/hosts/create-certificate.sh /run/other {addresses}")
    for endpoint in (
        f"{first.address}:2380/version",
        f"{first.address}:8008/patroni",
        "127.0.0.1:2379/v2/keys",
    ):
        assert run_curl(host, f"http://{endpoint}") in (EMPTY_RESPONSE, CONNECTION_RESET)
        assert run_curl(host, f"https://{endpoint}") == HANDSHAKE_FAILED
        assert run_curl(host, f"https://{endpoint}", *OTHER_CERTIFICATE) == HANDSHAKE_FAILED
        assert run_curl(host, f"https://{endpoint}", *CERTIFICATE) == 0


def test_only_etcd_and_patroni_can_read_the_key(hosts):
    for host in hosts:
        readers = [
            user
            for user in ("etcd", "postgres", "nobody")
            if not host.run(
                "runuser", "-u", user, "--", "test", "-r", "/etc/etcd/dms.key", check=False
            ).returncode
        ]
        assert readers == ["etcd", "postgres"], host.name
