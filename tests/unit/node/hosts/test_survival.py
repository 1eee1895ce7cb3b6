"""Whether a site would outlive each of its hosts."""

from dataclasses import replace

import pytest

from node.hosts.rules import DatabaseTopology, HostFacts, SiteDependency, list_host_loss_risks

ONE, TWO, THREE = HOSTS = [HostFacts(f"host{number}", f"10.0.0.{number}", True) for number in (1, 2, 3)]
PATRONI = DatabaseTopology(
    frozenset(host.address for host in HOSTS), ONE.address, standbys=2, synchronous=True
)
MANAGED = DatabaseTopology(frozenset({"10.9.9.9"}), "10.9.9.9", standbys=0, synchronous=False)


def risks(hosts, database, *dependencies):
    named = {
        host.name: [risk.text for risk in list_host_loss_risks(host, hosts, database, dependencies)]
        for host in hosts
    }
    return {name: "; ".join(texts) for name, texts in named.items() if texts}


def test_three_hosts_with_synchronous_replication_survive_any_one_failure():
    assert risks(HOSTS, PATRONI) == {}


def test_two_hosts_suffice_only_with_an_external_database():
    assert risks([ONE, TWO], MANAGED) == {}
    assert ["two hosts only" in text for text in risks([ONE, TWO], PATRONI).values()] == [True, True]


@pytest.mark.parametrize(
    ("change", "words"),
    [
        ({"synchronous": False}, "asynchronously"),
        ({"standbys": 0}, "no standby"),
        ({"addresses": frozenset({ONE.address})}, "names only this machine"),
    ],
)
def test_weak_database_setup_is_a_risk_only_for_its_primary_host(change, words):
    ((name, text),) = risks(HOSTS, replace(PATRONI, **change)).items()
    assert name == ONE.name and words in text


def test_with_one_host_absent_both_remaining_hosts_are_risks():
    assert set(risks([ONE, TWO, replace(THREE, present=False)], PATRONI)) == {ONE.name, TWO.name}


def test_dependency_on_one_host_is_a_risk_there_and_local_folder_everywhere():
    assert risks(HOSTS, PATRONI, SiteDependency("the storage", "", frozenset({TWO.address}))) == {
        TWO.name: "the storage is on this machine"
    }
    assert len(risks(HOSTS, PATRONI, SiteDependency("the storage", "", on_own_disk=True))) == 3
