"""The networks of a compose file become `in_networks`, and what differs is listed."""

import json
from ipaddress import IPv4Address, IPv4Network
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from deployments.bids.rules.request import FEATURES, _iter_features
from deployments.compose.notes import Translation
from deployments.compose.translation import translate_compose
from deployments.ensemble.parse import parse_ensemble
from deployments.ensemble.workload.networks import IN_NETWORKS
from deployments.networks.rules.names import (
    LayoutInstance,
    build_instance_names,
    compute_name_layout,
)
from deployments.one_offs.rules import OneOffCommand, build_one_off_ensemble
from deployments.rules.ports import PortBinding
from deployments.rules.versions import build_desired_allocations

Tree = dict[str, Any]
FIXED = {"fixed": {"ipam": {"config": [{"subnet": "172.28.0.0/24"}]}}}


def project(networks: Any, **services: Tree) -> Translation:
    document = {
        "services": {name: {"image": "a"} | one for name, one in services.items()},
        "networks": networks,
    }
    return translate_compose(json.dumps(document, indent=1), project="p", environ={})


def joined(done: Translation, name: str) -> Any:
    assert done.ensemble is not None, done.errors
    return done.ensemble.allocations[name].workload.document().get(IN_NETWORKS)


def listed(done: Translation) -> set[str]:
    assert done.ensemble is not None, done.errors
    return {one.path for one in done.not_carried}


def at(address: str, **more: Any) -> Tree:
    return {"networks": {"fixed": {"ipv4_address": address}}, **more}


def pool(**members: str) -> Tree:
    return {"fixed": {"ipam": {"config": [members]}}}


def test_each_service_gets_its_networks_with_their_aliases_and_addresses():
    done = project(
        {"back": {"internal": True}, **FIXED},
        web={"networks": {"default": None, "back": {"aliases": ["office"]}}},
        db=at("172.28.0.5"),
        plain={},
    )
    assert joined(done, "web") == [
        {"name": "back", "internal": True, "aliases": ["office"]},
        {"name": "default"},
    ]
    assert joined(done, "db") == [{"name": "fixed", "subnet": "172.28.0.0/24", "address": "172.28.0.5"}]
    assert (joined(done, "plain"), listed(done)) == (None, set())


@pytest.mark.parametrize("name", ["default", "elk"])
def test_single_plain_network_translates_the_same_as_no_network(name):
    done = project({name: {"driver": "bridge"}, "unused": {"internal": True}}, web={"networks": [name]})
    assert done.ensemble is not None and done.ensemble == project({}, web={}).ensemble


def test_settings_of_the_default_network_hold_for_services_that_name_none():
    assert joined(project({"default": {"internal": True}}, web={}), "web") == [
        {"name": "default", "internal": True}
    ]


def test_a_profile_that_is_not_chosen_changes_no_other_service():
    done = project(
        {"one": None, "two": None}, web={"networks": ["one"]}, debug={"networks": ["two"], "profiles": ["x"]}
    )
    assert joined(done, "web") == [{"name": "one"}]


def test_services_with_bridge_network_mode_get_a_separate_network():
    done = project({}, web={}, old={"network_mode": "bridge"})
    assert (joined(done, "old"), listed(done)) == (
        [{"name": "network_mode.bridge"}],
        {"services.old.network_mode"},
    )


def test_a_service_in_internal_networks_publishes_no_port():
    done = project({"back": {"internal": True}}, db={"networks": ["back"], "ports": ["20001:5432"]})
    assert listed(done) == {"services.db.ports"}
    assert done.ensemble is not None and not done.ensemble.nodes["node1"].ports


def test_every_untranslated_network_field_is_reported():
    config = [
        {"subnet": "fd00::/64"},
        {"subnet": "10.9.0.0/24", "aux_addresses": {"a": "10.9.0.9"}},
        {"subnet": "10.8.0.0/24"},
    ]
    ipam = {"driver": "x", "options": {"a": "b"}, "config": config}
    network = {
        "external": True,
        "driver": "macvlan",
        "driver_opts": {"a": "b"},
        "name": "x",
        "labels": {"a": "b"},
    }
    network |= {"attachable": True, "enable_ipv6": True, "enable_ipv4": False}
    place = {"ipv6_address": "fd00::5", "link_local_ips": ["169.254.8.8"], "mac_address": "02:42:ac:11:00:03"}
    place |= {"driver_opts": {"a": "b"}, "priority": 1, "gw_priority": 1, "interface_name": "x"}
    assert listed(project({"n": network | {"ipam": ipam}}, web={"networks": {"n": place}})) == {
        *(f"networks.n.{key}" for key in network if key != "name"),  # the note on `external` covers it
        *(
            f"networks.n.ipam.{key}"
            for key in ("driver", "options", "config[0].subnet", "config[1].aux_addresses", "config[2]")
        ),
        *(f"services.web.networks.n.{key}" for key in place),
    }


@pytest.mark.parametrize(
    ("networks", "services", "path", "words"),
    [
        ({"back": None}, [{"networks": ["bak"]}], "services.s0.networks", "no network 'bak'"),
        (
            {"a": None},
            [{"networks": ["a"], "network_mode": "host"}],
            "services.s0.networks",
            "exclude each other",
        ),
        ({"fixed": None}, [at("172.28.0.5")], "services.s0.networks.fixed.ipv4_address", "no subnet"),
        (FIXED, [at("172.28.1.5")], "services.s0.networks.fixed.ipv4_address", "no address of a host"),
        (FIXED, [at("172.28.0.1")], "services.s0.networks.fixed.ipv4_address", "is the gateway"),
        (FIXED, [at("172.28.0.5"), at("172.28.0.5")], "services.s1", "s0 has the address"),
        (FIXED, [at("172.28.0.5", scale=2)], "services.s0", "only one replica"),
        (pool(subnet="198.51.100.0/24"), [{}], "networks.fixed.ipam.config[0].subnet", "is not private"),
        (
            pool(subnet="10.0.0.0/31"),
            [{}],
            "networks.fixed.ipam.config[0].subnet",
            "no address for a container",
        ),
        (
            pool(subnet="10.0.0.0/24", ip_range="10.1.0.0/28"),
            [{}],
            "networks.fixed.ipam.config[0].ip_range",
            "no usable",
        ),
        (FIXED | {"twin": FIXED["fixed"]}, [{"networks": ["fixed", "twin"]}], "services.s0", "overlap"),
        (
            {f"n{n}": None for n in range(17)},
            [{"networks": [f"n{n}"]} for n in range(17)],
            "networks",
            "more than 16",
        ),
    ],
)
def test_invalid_network_is_refused_at_its_path(networks, services, path, words):
    done = project(networks, **{f"s{number}": one for number, one in enumerate(services)})
    assert [(one.path, words in one.message, bool(one.hint)) for one in done.errors] == [(path, True, True)]


@pytest.mark.parametrize(
    ("old", "new", "words"),
    [
        ("internal: true", "internal: false", "other settings for the network back"),
        ("- name: back", "- name: a/b", "no name of a network"),
        ("in_networks:", "network_mode: none\n      in_networks:", "is in no other network"),
        ("- name: default", "- {name: default, internal: true}", "no public port reaches it"),
    ],
)
def test_ensemble_with_contradictory_networks_is_refused(old, new, words):
    web = {"networks": ["back", "default"], "ports": ["20001:80"]}
    text = project({"back": {"internal": True}}, web=web, db={"networks": ["back"]}).text or ""
    assert any(words in one.message for one in parse_ensemble(text.replace(old, new, 1)).errors)


def test_fixed_address_forces_stop_first_stays_with_the_service_and_needs_a_newer_site():
    ensemble = project(
        FIXED, db=at("172.28.0.5", deploy={"update_config": {"order": "start-first"}})
    ).ensemble
    assert ensemble is not None
    spec = ensemble.allocations["db"]
    assert build_desired_allocations(ensemble)["db"].gap() == "only one instance can have its fixed address"
    task = build_one_off_ensemble(ensemble, spec, OneOffCommand(), parent_id="0" * 64, peer="").allocations[
        "db-run"
    ]
    assert task.workload.document()[IN_NETWORKS] == [{"name": "fixed", "subnet": "172.28.0.0/24"}]
    assert IN_NETWORKS in _iter_features(ensemble.nodes["node1"], [spec])
    assert IN_NETWORKS in FEATURES


def test_only_the_balancer_in_a_non_internal_network_publishes_ports():
    web = {"networks": {"back": {"aliases": ["office"]}, "front": None}, "scale": 2}
    ensemble = project({"back": {"internal": True}, "front": None}, web=web).ensemble
    assert ensemble is not None
    members = [
        LayoutInstance(id=name, service="web", naming=naming, ports=(PortBinding(20001, 80),))
        for name, spec in ensemble.allocations.items()
        if (naming := build_instance_names(spec, name))
    ]
    balancers = [
        (one.network.name, one.names, len(one.ports), one.targets)
        for one in compute_name_layout(members).balancers
    ]
    assert balancers == [
        ("front", ("web",), 1, ("web-1", "web-2")),
        ("back", ("office", "web"), 0, ("web-1", "web-2")),
    ]


ADDRESS = st.builds(
    "10.0.{}.{}".format, st.sampled_from([0, 0, 0, 1]), st.sampled_from([0, 1, 2, 128, 255, 256])
)
RANGE = st.builds("{}/{}".format, ADDRESS, st.sampled_from([0, 8, 23, 24, 25, 30, 31, 32, 33]))
JUNK = st.sampled_from([None, "", "x", 5, True, [], [[]], {}, {"a": {}}, "::1"])
POOL = st.fixed_dictionaries(
    {"subnet": RANGE | JUNK}, optional={"ip_range": RANGE | JUNK, "gateway": ADDRESS | JUNK}
)


@settings(max_examples=150, deadline=None, derandomize=True)
@given(
    POOL | JUNK, st.fixed_dictionaries({"ipv4_address": ADDRESS | JUNK}, optional={"aliases": JUNK}) | JUNK
)
def test_any_addresses_are_refused_or_lie_in_their_subnet(config, place):
    done = project({"n": {"ipam": {"config": [config]}}}, web={"networks": {"n": place}})
    if done.ensemble is None:
        assert done.errors and all(one.line for one in done.errors)
        return
    (one,) = done.ensemble.allocations["web"].workload.attachments
    if one.network.subnet:
        subnet, gateway = IPv4Network(one.network.subnet), one.network.gateway_address
        assert gateway != one.address
        assert all(subnet[0] < IPv4Address(text) < subnet[-1] for text in (gateway, one.address) if text)
