"""The reach that a node gives to each deployment."""

import sys
from ipaddress import IPv4Address, IPv4Network

import pytest
from django.utils import timezone

from capabilities.rules.refusal import Refusal
from deployments.engine.advance import deployment_advance
from deployments.firewall.rules import reroute_blocked_ports
from deployments.firewall.selectors import compute_deployment_egress, compute_node_egresses
from deployments.models import Allocation, Deployment
from deployments.volumes.download import VolumeDownload
from node.firewall import selectors
from node.firewall.rules.policy import Egress, FirewallOpening, FirewallVerification, Reach, format_opening
from node.firewall.selectors import is_local_interface_address, resolve_host_cached
from node.firewall.services import record_firewall_verification, set_firewall_waiver, update_firewall_rule
from node.models import Allowance, Peer
from tests.support.deployments import factories
from tests.support.deployments.guest_jobs import (
    create_guest,
    create_known_site,
    get_job,
    make_container_ensemble,
)
from tests.support.guest_accounts import make_guest_account
from tests.support.runner import make_start_action
from workers.executors.base import ExecutorError
from workers.runner.request import build_execution_request, build_work_order

pytestmark = pytest.mark.ci


def reach(deployment, node):
    found = compute_deployment_egress(deployment, node)
    return [found.reach.value, *map(format_opening, found.openings)]


def own(node, tree):
    deployment = factories.submit_ensemble(node, factories.make_owner(), tree)
    deployment_advance(deployment.pk)
    return deployment


def test_guests_reach_only_the_internet_and_local_users_reach_everything(node, guest_kind):
    theirs, ours = (
        get_job(create_guest(guest_kind), make_container_ensemble()),
        own(node, make_container_ensemble()),
    )
    assert compute_node_egresses(node) == {theirs.pk: Egress(Reach.INTERNET), ours.pk: Egress()}
    theirs.instances.update(status=Allocation.Status.FAILED)
    assert list(compute_node_egresses(node)) == [ours.pk]


def test_address_allowed_for_one_guest_stays_blocked_for_the_others(node, guest_kind):
    lab, school = create_guest(guest_kind), create_guest(guest_kind, "school")
    first, second = get_job(lab, make_container_ensemble()), get_job(school, make_container_ensemble())
    update_firewall_rule(node, "guests", allow=["192.168.7.9:3128/tcp"], by=lab)
    update_firewall_rule(node, "lab", allow=["10.1.0.0/16"], by=lab)
    assert reach(first, node) == ["internet", "192.168.7.9:3128/tcp", "10.1.0.0/16"]
    assert reach(second, node) == ["internet", "192.168.7.9:3128/tcp"]
    update_firewall_rule(node, "school", reach="nothing", by=lab)
    assert reach(second, node) == ["nothing"]


def test_egress_none_also_blocks_addresses_allowed_by_the_owner(node):
    deployment = own(node, make_container_ensemble(egress="none"))
    update_firewall_rule(node, "own", reach="internet", allow=["10.1.0.0/16"], by=deployment.owner)
    assert reach(deployment, node) == ["nothing"]


@pytest.mark.parametrize(("no_firewall", "expected"), [(False, "internet"), (True, "everything")])
def test_download_into_a_volume_reaches_private_addresses_only_on_request(node, no_firewall, expected):
    download = VolumeDownload(volume="data", source="https://example.org/data", no_firewall=no_firewall)
    assert reach(own(node, download.build_ensemble()), node) == [expected]


def test_download_of_a_guest_account_stays_behind_the_firewall_despite_its_request(node):
    download = VolumeDownload(volume="data", source="https://example.org/data", no_firewall=True)
    deployment = factories.submit_ensemble(node, make_guest_account(), download.build_ensemble())
    assert reach(deployment, node) == ["internet"]


def test_rule_for_a_name_that_two_guests_have_is_refused(node):
    site, account = create_known_site("lab"), make_guest_account("lab")
    with pytest.raises(Refusal, match="both a guest account and a site are called lab"):
        update_firewall_rule(node, "lab", reach="everything", by=site)
    update_firewall_rule(node, account.did, reach="nothing", by=site)
    assert reach(get_job(account, make_container_ensemble()), node) == ["nothing"]


def test_accepted_failure_lifts_the_firewall_only_while_it_fails(node, guest_kind):
    deployment = get_job(create_guest(guest_kind), make_container_ensemble())
    set_firewall_waiver(node, accepted=True, by=deployment.owner)
    record_firewall_verification(node, FirewallVerification(False, "nft is missing"))
    assert reach(deployment, node) == ["everything"]
    record_firewall_verification(node, FirewallVerification(True))
    assert reach(deployment, node) == ["internet"]


def test_worker_with_the_firewall_off_gets_no_egress_restrictions(node, settings, guest_kind):
    get_job(create_guest(guest_kind), make_container_ensemble(egress="none"))
    settings.FIREWALL = False
    assert list(compute_node_egresses(node).values()) == [Egress()]


def test_the_executor_gets_the_firewall_with_each_start(node, settings, guest_kind):
    record_firewall_verification(node, FirewallVerification(True))
    guest, sealed = (
        get_job(create_guest(guest_kind), make_container_ensemble()),
        own(node, make_container_ensemble(egress="none")),
    )
    assert build_work_order(guest.instances.get()).egress == Egress(Reach.INTERNET)
    assert build_work_order(sealed.instances.get()).egress == Egress(Reach.NOTHING)
    settings.FIREWALL = False
    with pytest.raises(ExecutorError, match="the firewall is off here"):
        build_work_order(sealed.instances.get())


def test_proxy_credentials_are_for_administrators_and_service_names_bypass_it(node, django_user_model):
    tree = make_container_ensemble()
    tree["allocations"]["web"]["execution"]["network_aliases"] = ["shop"]
    deployment = own(node, tree)
    user = deployment.owner.user = django_user_model.objects.create(username="owner-of-shop")
    deployment.owner.save()
    get_grant = build_execution_request(make_start_action(deployment.instances.get())).get_proxy_grant
    assert (get_grant().credentials, get_grant().direct_hosts) == (False, ("shop", "web"))
    user.is_superuser = True
    user.save()
    assert get_grant().credentials


def test_work_that_joins_another_network_inherits_its_egress_rules(node):
    record_firewall_verification(node, FirewallVerification(True))

    def joining(other, **root):
        tree = make_container_ensemble(**root)
        tree["allocations"]["web"]["execution"]["deployment_network"] = other.pk
        deployment = factories.submit_ensemble(node, other.owner, tree)
        deployment_advance(deployment.pk)
        return deployment.instances.get()

    assert build_work_order(joining(own(node, make_container_ensemble(egress="none")))).egress == Egress(
        Reach.NOTHING
    )
    with pytest.raises(ExecutorError, match="the network that it joins has a way out"):
        build_work_order(joining(own(node, make_container_ensemble()), egress="none"))


def test_work_cannot_join_the_network_of_another_person_with_the_same_owner(node):
    joined, tree = own(node, make_container_ensemble()), make_container_ensemble()
    tree["allocations"]["web"]["execution"]["deployment_network"] = joined.pk
    joining = factories.submit_ensemble(node, joined.owner, tree)
    deployment_advance(joining.pk)
    assert build_work_order(joining.instances.get()).egress == Egress()

    Deployment.objects.filter(pk=joined.pk).update(person="another")
    with pytest.raises(ExecutorError, match="whose network it joins"):
        build_work_order(joining.instances.get())


def test_a_deployment_reaches_its_own_published_port_while_it_holds_it(node, guest_kind):
    Allowance.objects.create(node=node, allowance="public_ports")
    deployment = get_job(create_guest(guest_kind), make_container_ensemble({"public": 20080, "private": 80}))
    assert reach(deployment, node) == ["internet", "192.168.7.2:20080/tcp"]
    deployment.instances.update(status=Allocation.Status.FAILED)
    assert reach(deployment, node) == ["internet"]


@pytest.mark.parametrize(
    ("bound", "opened"), [("192.168.7.2", ["192.168.7.2:20080/tcp"]), ("192.168.7.1", []), ("127.0.0.1", [])]
)
def test_published_port_address_opens_only_this_machine(node, bound, opened, guest_kind):
    Allowance.objects.create(node=node, allowance="public_ports")
    deployment = get_job(
        create_guest(guest_kind), make_container_ensemble({"public": f"{bound}:20080", "private": 80})
    )
    assert reach(deployment, node) == ["internet", *opened]


@pytest.mark.parametrize(
    ("host", "port", "opened"),
    [
        ("192.168.7.30", 20080, ["192.168.7.30:20080"]),
        ("Lab.example", 20080, ["192.168.7.30:20080"]),
        ("192.168.7.30", 22, []),  # a service of that machine
        ("192.168.7.1", 20080, []),  # the site has only claimed this address
        ("192.168.7.2", 20080, []),  # another deployment's port on this machine
        ("192.168.7.40", 20080, []),  # a blocked site
        ("0.0.0.0/0", 20080, []),
    ],
)
def test_a_guests_variables_open_only_public_ports_of_sites_that_have_answered(node, host, port, opened):
    lab = create_known_site("lab", answered_as="lab.example", answered_from="192.168.7.30")
    Peer.objects.update(addresses=["https://192.168.7.1"], used_address="https://192.168.7.1")
    create_known_site("relayed", answered_as="192.168.7.2", answered_from="192.168.7.2")
    create_known_site(
        "blocked", answered_as="192.168.7.40", answered_from="192.168.7.40", blocked_at=timezone.now()
    )
    deployment = get_job(lab, make_container_ensemble(), DMS_DB_HOST=host, DMS_DB_PORT_5432=str(port))
    assert reach(deployment, node) == ["internet", *opened]


def test_variables_of_a_guest_account_open_no_port_of_the_lenders_partners(node):
    create_known_site("partner", answered_as="192.168.7.30", answered_from="192.168.7.30")
    variables = {"DMS_DB_HOST": "192.168.7.30", "DMS_DB_PORT_5432": "20080"}
    assert reach(get_job(make_guest_account(), make_container_ensemble(), **variables), node) == ["internet"]


def test_answer_from_the_routers_address_opens_nothing(node, tmp_path, monkeypatch):
    lab = create_known_site("lab", answered_as="192.168.7.1", answered_from="192.168.7.1")
    deployment = get_job(lab, make_container_ensemble(), DMS_DB_HOST="192.168.7.1", DMS_DB_PORT_80="49152")
    monkeypatch.setattr(selectors, "ROUTES", tmp_path / "route")
    assert reach(deployment, node) == ["internet", "192.168.7.1:49152"]
    gateway = int.from_bytes(IPv4Address("192.168.7.1").packed, sys.byteorder)
    selectors.ROUTES.write_text(f"Iface\tDestination\tGateway\neth0\t00000000\t{gateway:08X}\t0003\n")
    assert reach(deployment, node) == ["internet"]


def test_local_interface_addresses_and_host_names_are_resolved():
    assert [is_local_interface_address(IPv4Address(one)) for one in ("127.0.0.1", "192.0.2.1")] == [
        True,
        False,
    ]
    assert "127.0.0.1" in resolve_host_cached("localhost")
    assert [resolve_host_cached(""), resolve_host_cached("192.0.2.1")] == [[], ["192.0.2.1"]]


@pytest.mark.parametrize(
    ("host", "port", "reach", "told"),
    [
        ("192.168.7.30", 20000, Reach.INTERNET, ("192.168.7.30", "20000")),
        ("192.168.7.30", 8080, Reach.INTERNET, ("my-db", "5432")),
        ("192.168.7.31", 20000, Reach.INTERNET, ("my-db", "5432")),
        ("1.2.3.4", 8080, Reach.INTERNET, ("1.2.3.4", "8080")),
        ("1.2.3.4", 8080, Reach.NOTHING, ("my-db", "5432")),
    ],
)
def test_only_variables_of_blocked_ports_are_rerouted_through_the_private_network(host, port, reach, told):
    egress = Egress(reach, (FirewallOpening(IPv4Network("192.168.7.30"), 20000),))
    rest = ["DMS_MY_DB_NAME=my-db", "DMS_OLD_HOST=10.0.0.1", "DMS_OLD_PORT_80=80", "PLAIN"]
    given = [f"DMS_MY_DB_HOST={host}", f"DMS_MY_DB_PORT_5432={port}", *rest]
    wanted = [f"DMS_MY_DB_HOST={told[0]}", f"DMS_MY_DB_PORT_5432={told[1]}", *rest]
    assert reroute_blocked_ports(given, egress, resolve_host_cached) == wanted
