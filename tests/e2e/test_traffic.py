"""What goes in and out of a running allocation: its ports and its disk."""

import socket
from contextlib import closing

from tests.integration.docker_rig import machine_image
from tests.support.live import operations
from tests.support.services import find_free_port, wait_for
from tests.support.site import Site

__all__ = ["machine_image"]  # a fixture

UDP_ECHO = (
    "import socket; s=socket.socket(socket.AF_INET, socket.SOCK_DGRAM); s.bind(('0.0.0.0', 9000))\n"
    "while True: s.sendto(*s.recvfrom(999))"
)


def public(site: Site, deployment: str) -> int:
    """Return the port of the host that leads to the deployment's first published one."""
    rows = operations.get_deployment_info(site, deployment)["Allocations"]
    return int(next(port["public"] for row in rows for port in row["ports"]))


def test_port_taken_on_the_host_is_refused_with_its_number(site: Site) -> None:
    with socket.socket() as taken:
        port = find_free_port()
        taken.bind(("0.0.0.0", port))
        taken.listen()
        tree = operations.make_ensemble(
            "trap exit TERM; sleep 600 & wait", ports=[{"public": port, "private": 80}]
        )
        shown = operations.wait_for_status(site, operations.deploy(site, tree), "Failed")
        assert shown["Allocations"] == []
        assert "no machine fits" in shown["Reason"] and str(port) in shown["Reason"]
        assert any(str(port) in reason["message"] for reason in shown["Reasons"])
    again = operations.deploy(site, tree)
    operations.wait_for_status(site, again, "Running")
    assert public(site, again) == port
    refused = operations.wait_for_status(site, operations.deploy(site, tree), "Failed")
    assert str(port) in refused["Reason"]
    operations.shut_down(site, again)


def test_udp_datagrams_are_echoed_through_a_published_port(site: Site, machine_image: str) -> None:  # noqa: F811
    port = find_free_port(socket.SOCK_DGRAM)
    for wanted in (port, 0):
        tree = operations.make_ensemble(
            ["python3", "-c", UDP_ECHO],
            image=machine_image,
            ports=[{"public": wanted, "private": 9000, "protocol": "udp"}],
        )
        deployment = operations.deploy(site, tree)
        shown = operations.wait_for_status(site, deployment, "Running")
        number = public(site, deployment)
        assert number == wanted or not wanted, shown

        def echoed(number: int = number) -> bool:
            with closing(socket.socket(socket.AF_INET, socket.SOCK_DGRAM)) as sender:
                sender.settimeout(0.5)
                sender.sendto(b"ping", ("127.0.0.1", number))
                try:
                    return sender.recv(99) == b"ping"
                except OSError:
                    return False

        wait_for(echoed, what=f"the echo from port {number}")
        operations.shut_down(site, deployment)


def test_workload_that_exceeds_its_disk_limit_is_stopped_with_that_reason(site: Site) -> None:
    command = "dd if=/dev/zero of=/tmp/much bs=1M count=96; sleep 600"
    deployment = operations.deploy(site, operations.make_ensemble(command, disk="64MiB"))
    (row,) = operations.wait_for_status(site, deployment, "Failed")["Allocations"]
    assert (row["status"], row["reason"]) == ("failed", "disk_limit")
    assert "its limit is 64 MiB" in row["detail"]
    assert operations.list_containers(deployment) == []
