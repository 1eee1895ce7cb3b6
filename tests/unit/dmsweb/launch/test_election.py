"""What a supervisor without a role does with the news of its elector."""

import json
from dataclasses import asdict
from unittest.mock import Mock

import pytest

from dmsweb.home import Home
from dmsweb.launch.hosts import membership
from dmsweb.launch.hosts.election import Election, ElectionOutcome
from dmsweb.launch.hosts.elector import Elector
from dmsweb.launch.roles import WorkerRole
from dmsweb.launch.supervisor import Supervisor, SupervisorOptions
from node.hosts.rules import read_boot_clock_s


@pytest.fixture
def supervisor(tmp_path):
    """A supervisor that starts no process, and stops when it would wait."""
    (home := Home(tmp_path)).create()
    membership.write(home, membership.Membership())
    found = Supervisor(home, SupervisorOptions(joins=True), Mock())
    found._election = election = Election(home, membership.Membership(), {})
    election.elector = Mock()
    found._supervise_children, found._wait = Mock(), found._request_stop
    with found._wake_reader, found._wake_writer, election._reader, election._writer:
        yield found


def tell(supervisor, outcome):
    supervisor._election._writer.send(json.dumps(asdict(outcome)).encode())
    return supervisor._election.elector


def test_former_host_resigns_when_it_learns_of_its_successor(supervisor):
    elector = tell(supervisor, ElectionOutcome(term=3, until_s=read_boot_clock_s() + 60, hands_over=True))
    assert supervisor._wait_for_role() is None
    elector.terminate.assert_called_once()


@pytest.mark.parametrize("peer_id", ["", "of a host"])
def test_after_a_restore_only_a_worker_node_continues_without_a_lease(supervisor, peer_id):
    elector = Elector(Mock(), peer_id, "", "")
    elector._connection = Mock(execute=lambda _: Mock(fetchone=lambda: None))
    tell(supervisor, elector.poll_lease())
    assert isinstance(supervisor._wait_for_role(), WorkerRole) is (not peer_id)
    assert membership.get_membership_path(supervisor.home).exists() is bool(peer_id)
