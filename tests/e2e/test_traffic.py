"""A port that another program holds, and a workload that exceeds its disk."""

import socket

from tests.support.live import operations
from tests.support.services import find_free_port
from tests.support.site import Site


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


def test_workload_that_exceeds_its_disk_limit_is_stopped_with_that_reason(site: Site) -> None:
    command = "dd if=/dev/zero of=/tmp/much bs=1M count=96; sleep 600"
    deployment = operations.deploy(site, operations.make_ensemble(command, disk="64MiB"))
    (row,) = operations.wait_for_status(site, deployment, "Failed")["Allocations"]
    assert (row["status"], row["reason"]) == ("failed", "disk_limit")
    assert "its limit is 64 MiB" in row["detail"]
    assert operations.list_containers(deployment) == []
