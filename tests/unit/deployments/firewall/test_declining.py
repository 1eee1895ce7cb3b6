"""A node declines the work that it cannot guard."""

from pathlib import Path

import pytest

from capabilities.rules.refusal import Refusal
from deployments.bids.rules.request import FEATURES, RequestedEnsemble
from deployments.bids.services.bidding import offers
from deployments.rules.versions import build_desired_allocations
from node.firewall.decline_reasons import list_firewall_decline_reasons
from node.firewall.rules.policy import FirewallVerification
from node.firewall.rules.standing import State
from node.firewall.selectors import get_firewall_status
from node.firewall.services import record_firewall_verification, set_firewall_waiver, update_firewall_rule
from node.models import NodeEvent
from tests.support import plain_executor
from tests.support.deployments import factories
from tests.support.deployments.guest_jobs import (
    commit_bid,
    create_guest,
    create_known_site,
    list_decline_reasons,
    make_container_ensemble,
    request_bid,
)
from tests.support.executor_package import use_executor_package
from workers.docker.engine import Engine
from workers.docker.executor import DockerExecutor
from workers.executors.base import Cause, ExecutorError
from workers.firewall.watch import FirewallWatch

BROKEN = FirewallVerification(False, "nft is missing", "apt install nftables")


def declined(guest, tree):
    return [reason["check"] for reason in list_decline_reasons(guest, tree)]


def declined_to_own(node, tree):
    found = offers(
        node,
        RequestedEnsemble.from_ensemble(factories.parse_or_refuse(tree)[0]),
        None,
        owner=factories.make_owner(),
    )
    return [line["check"] for line in found["here"]]


def test_node_bids_before_its_first_firewall_check_and_after_a_passed_one(node, guest_kind):
    guest = create_guest(guest_kind)
    assert declined(guest, make_container_ensemble()) == []
    record_firewall_verification(node, FirewallVerification(True))
    assert declined(guest, make_container_ensemble(egress="none")) == []


def test_failed_firewall_check_declines_guests_until_the_owner_accepts_it(node, guest_kind):
    guest, owner = create_guest(guest_kind), factories.make_owner()
    record_firewall_verification(node, BROKEN)
    assert declined(guest, make_container_ensemble()) == ["firewall"]
    assert "nft" not in str(list_decline_reasons(guest, make_container_ensemble()))
    set_firewall_waiver(node, accepted=True, by=owner)
    assert declined(guest, make_container_ensemble()) == []
    set_firewall_waiver(node, accepted=False, by=owner)
    assert declined(guest, make_container_ensemble()) == ["firewall"]


def test_work_that_needs_no_firewall_is_accepted_despite_a_failed_check(node, guest_kind):
    guest = create_guest(guest_kind)
    record_firewall_verification(node, BROKEN)
    assert declined(guest, factories.make_ensemble({"one": factories.make_allocation()})) == []
    assert declined_to_own(node, make_container_ensemble()) == []
    update_firewall_rule(node, "lab", reach="everything", by=guest)
    assert declined(guest, make_container_ensemble()) == []
    update_firewall_rule(node, "own", reach="internet", by=guest)
    assert declined_to_own(node, make_container_ensemble()) == ["firewall"]


def test_firewall_check_failing_between_bid_and_commit_refuses_the_commit(node):
    guest = create_known_site("lab")
    offer = request_bid(guest, make_container_ensemble())
    record_firewall_verification(node, BROKEN)
    with pytest.raises(Refusal, match="firewall of this machine does not hold"):
        commit_bid(guest, make_container_ensemble(), offer)


def test_node_owner_cannot_waive_egress_none_of_an_ensemble(node, settings, guest_kind):
    guest = create_guest(guest_kind)
    record_firewall_verification(node, BROKEN)
    set_firewall_waiver(node, accepted=True, by=guest)
    assert declined(guest, make_container_ensemble(egress="none")) == ["firewall"]
    settings.FIREWALL = False
    record_firewall_verification(node, BROKEN)
    assert declined_to_own(node, make_container_ensemble(egress="none")) == ["firewall"]


def test_firewall_setting_comes_from_the_worker_of_the_node(node, settings, guest_kind):
    settings.FIREWALL = False
    record_firewall_verification(node, BROKEN)
    settings.FIREWALL = True
    assert declined(create_guest(guest_kind), make_container_ensemble()) == []


def test_egress_none_requests_an_allowance_so_that_older_releases_decline():
    request = RequestedEnsemble.from_ensemble(
        factories.parse_or_refuse(make_container_ensemble(egress="none"))[0]
    )
    assert request.nodes[0].document()["Allowances"] == ["egress"]
    assert "egress" in FEATURES


def test_update_to_egress_none_replaces_the_instances():
    before, after = (
        build_desired_allocations(factories.parse_or_refuse(tree)[0])
        for tree in (make_container_ensemble(), make_container_ensemble(egress="none"))
    )
    assert before["web"].hash != after["web"].hash


def test_egress_none_is_refused_with_host_networking():
    tree = make_container_ensemble(egress="none")
    tree["allocations"]["web"]["execution"]["network_mode"] = "host"
    with pytest.raises(Refusal, match="`egress: none` cannot hold"):
        factories.parse_or_refuse(tree)


def test_timeline_records_each_change_of_the_firewall_check_once(node):
    old = FirewallVerification(True, uncovered=("ab" * 32,))
    for proof in (FirewallVerification(True), old, old, BROKEN, BROKEN, FirewallVerification(True)):
        record_firewall_verification(node, proof)
    assert list(NodeEvent.objects.filter(kind="firewall").order_by("pk").values_list("text", flat=True)) == [
        "the firewall does not cover abababab, which began without it; ./dms machines firewall status has the list",
        "the firewall does not hold: nft is missing; apt install nftables",
        "the firewall holds",
    ]


def test_sandboxes_without_control_groups_are_declined_only_to_guests(node, guest_kind):
    node.executors["process"] = {"available": True, "unlimited": ["CPU", "memory"]}
    node.save(update_fields=["executors"])
    ensemble = factories.make_ensemble({"one": factories.make_allocation()})
    assert declined(create_guest(guest_kind), ensemble) == ["executor"]
    assert declined_to_own(node, ensemble) == []


def test_executor_with_a_network_outside_the_firewall_gets_only_unguarded_work(node, tmp_path, guest_kind):
    def is_declined(owner, *, sealed=False):
        return bool(list_firewall_decline_reasons(node, owner, [("plain", "executor")], sealed=sealed))

    guest, owner = create_guest(guest_kind), factories.make_owner()
    record_firewall_verification(node, FirewallVerification(True))
    source = Path(plain_executor.__file__).read_text()
    with use_executor_package(tmp_path, source, {"plain": "PlainExecutor"}):
        assert not is_declined(owner)
        assert is_declined(owner, sealed=True)
        assert is_declined(guest)
        update_firewall_rule(node, "lab", reach="everything", by=owner)
        assert not is_declined(guest)


def test_silent_engine_delays_a_start_and_does_not_count_as_a_failed_proof(node, tmp_path):
    engine = Engine({"DOCKER_HOST": f"unix://{tmp_path}/gone.sock"})
    watch = FirewallWatch(DockerExecutor(node.identity.did, tmp_path, engine=engine))

    watch.poll(node)
    with pytest.raises(ExecutorError) as caught:
        watch.require_verified(node)

    assert caught.value.cause is Cause.ENGINE_UNREACHABLE
    assert get_firewall_status(node).state is State.UNPROVED
