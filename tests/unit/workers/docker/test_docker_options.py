"""The options of containers, from the ensemble's text to the engine's document."""

from typing import Any

import pytest

from deployments.bids.rules.request import RequestedEnsemble
from deployments.compose.translation import translate_compose
from deployments.ensemble.parse import parse_ensemble
from deployments.rules.confinement import list_execution_violations
from deployments.rules.container_rights import DROPPED_CAPABILITIES
from node.allowances.rules import ALLOWANCES
from tests.support.executors.docker_requests import AROUND, make_request
from workers.docker.rules import container, state
from workers.docker.rules.container import parse_image_healthcheck
from workers.docker.starting.resumptions import fingerprint_container

TEXT = """
version: "V1"
allocations:
  web:
    type: service
    executor: docker
    resources: {{cpu: {{cores: 1}}, ram: {{size: 1GiB}}, disk: {{size: 1GiB}}}}
    execution: {{type: docker, image: app, {option}}}
nodes: {{n: {{allocations: [web]}}}}
"""


def made(option: str, **changes: Any) -> dict[str, Any]:
    """Return the engine's document of a container with this option, with its HostConfig on the same level."""
    result = parse_ensemble(TEXT.format(option=option))
    assert result.ensemble is not None, result.errors
    assert not result.warnings
    params = result.ensemble.allocations["web"].workload.document()
    document = container.build_container_document(make_request(params=params, **changes), AROUND)
    return document | document["HostConfig"]


@pytest.mark.parametrize(
    ("option", "member", "wanted"),
    [
        ("group_add: [998, video]", "GroupAdd", ["998", "video"]),
        ("dns: 9.9.9.9", "Dns", ["9.9.9.9"]),
        ("dns_search: [example.org]", "DnsSearch", ["internal", "example.org"]),
        ('dns_opt: ["ndots:1"]', "DnsOptions", ["ndots:1"]),
        ("domainname: example.org", "Domainname", "example.org"),
        ('mac_address: "02:42:ac:11:00:03"', "MacAddress", "02:42:ac:11:00:03"),
        ("stdin_open: true", "OpenStdin", True),
        ("pids_limit: 10", "PidsLimit", 10),
        ("pids_limit: 100000", "PidsLimit", AROUND.pids_max),
        ("pids_limit: -1", "PidsLimit", AROUND.pids_max),
        ("oom_score_adj: 500", "OomScoreAdj", 500),
        ("cap_drop: [ALL], cap_add: [CHOWN]", "CapAdd", ["CHOWN"]),
        ("cap_drop: [ALL]", "CapDrop", [*DROPPED_CAPABILITIES, "ALL"]),
        ('security_opt: ["no-new-privileges:true"]', "SecurityOpt", ["no-new-privileges"]),
    ],
)
def test_harmless_options_need_no_allowance(option: str, member: str, wanted: Any) -> None:
    document = made(option)
    assert document[member] == wanted


@pytest.mark.parametrize(
    ("option", "allowance", "member", "wanted"),
    [
        (
            'devices: ["/dev/dri", "/dev/ttyUSB0:/dev/zigbee:rw", "/dev/snd:r"]',
            "devices",
            "Devices",
            [
                {"PathOnHost": "/dev/dri", "PathInContainer": "/dev/dri", "CgroupPermissions": "rwm"},
                {"PathOnHost": "/dev/ttyUSB0", "PathInContainer": "/dev/zigbee", "CgroupPermissions": "rw"},
                {"PathOnHost": "/dev/snd", "PathInContainer": "/dev/snd", "CgroupPermissions": "r"},
            ],
        ),
        (
            'devices: ["vendor.com/card=0"]',
            "devices",
            "DeviceRequests",
            [{"Driver": "cdi", "DeviceIDs": ["vendor.com/card=0"]}],
        ),
        ('device_cgroup_rules: ["c 188:* rmw"]', "devices", "DeviceCgroupRules", ["c 188:* rmw"]),
        ("sysctls: {net.ipv4.ip_forward: 1}", "security_options", "Sysctls", {"net.ipv4.ip_forward": "1"}),
        ('sysctls: ["net.core.somaxconn=9"]', "security_options", "Sysctls", {"net.core.somaxconn": "9"}),
        ("oom_score_adj: -5", "security_options", "OomScoreAdj", -5),
        (
            'security_opt: ["apparmor:unconfined"]',
            "security_options",
            "SecurityOpt",
            ["no-new-privileges", "apparmor:unconfined"],
        ),
        (
            'security_opt: ["no-new-privileges:false"]',
            "security_options",
            "SecurityOpt",
            ["no-new-privileges:false"],
        ),
        ("cap_add: [net_admin]", "kernel_capabilities", "CapAdd", ["NET_ADMIN"]),
        ("cap_add: [ALL]", "kernel_capabilities", "CapDrop", []),
        ("userns_mode: host", "host_namespaces", "UsernsMode", "host"),
        ("uts: host", "host_namespaces", "UTSMode", "host"),
        ("cgroup: host", "host_namespaces", "CgroupnsMode", "host"),
    ],
)
def test_options_that_reach_the_machine_need_their_allowance(
    option: str, allowance: str, member: str, wanted: Any
) -> None:
    result = parse_ensemble(TEXT.format(option=option))
    assert result.ensemble is not None
    params = result.ensemble.allocations["web"].workload.document()
    refused = {
        reason.check
        for reason in list_execution_violations(params, (), set(ALLOWANCES) - {allowance}, path="a")
    }
    assert refused == {f"confinement.{allowance}"}
    assert made(option, allowances=frozenset({allowance}))[member] == wanted
    # Even without that check nothing of it reaches the engine.
    assert made(option).get(member) != wanted


@pytest.mark.parametrize(
    ("option", "dropped", "security"),
    [
        ("init: true", [], []),
        ("cap_drop: [NET_RAW]", ["NET_RAW"], []),
        ('security_opt: ["no-new-privileges:true"]', [], ["no-new-privileges"]),
        ('security_opt: ["apparmor:unconfined"]', [], []),
    ],
)
def test_with_default_rights_only_the_listed_capabilities_are_dropped(
    option: str, dropped: list[str], security: list[str]
) -> None:
    document = made(option, default_rights=True)
    assert (document["CapDrop"], document["SecurityOpt"]) == (dropped, security)


def test_kept_container_is_not_reused_with_different_rights() -> None:
    assert fingerprint_container(make_request(default_rights=True)) != fingerprint_container(make_request())


def test_allowance_can_cover_a_single_device() -> None:
    params = {"image": "app", "devices": ["/dev/dri:/dev/dri", "/dev/sda"]}
    allowed = {"devices /dev/dri"}
    (refused,) = list_execution_violations(params, (), allowed, path="a")
    assert (refused.path, refused.needed) == (
        "a.execution.params.devices[1]",
        "the machine's allowance devices /dev/sda",
    )
    assert "./dms machines allow devices /dev/sda --for NAME" in refused.hint
    config = container.build_container_document(
        make_request(params=params, allowances=frozenset(allowed)), AROUND
    )["HostConfig"]
    assert [device["PathOnHost"] for device in config["Devices"]] == ["/dev/dri"]


def test_link_becomes_an_alias_visible_only_to_this_container() -> None:
    network = made('links: ["db:mysql"]')["NetworkingConfig"]["EndpointsConfig"][AROUND.network]
    assert network["Links"] == ["db:mysql", "db:mysql.internal"]


def test_user_labels_cannot_override_site_labels() -> None:
    labels = made("labels: {traefik.enable: true, empty: }")["Labels"]
    assert (labels["traefik.enable"], labels["empty"]) == ("true", "")
    assert made('labels: ["a=b=c"]')["Labels"]["a"] == "b=c"
    assert "traefik.enable" not in made("labels: {traefik.enable: true}", is_guest=True)["Labels"]
    direct = {"image": "app", "labels": {"dms.node": "another"}}
    assert container.build_container_labels(make_request(params=direct))["dms.node"] == "did:key:n"


@pytest.mark.parametrize(
    ("option", "word"),
    [
        ("labels: {dms.node: x}", "cannot be set"),
        ("sysctls: {vm.max_map_count: 262144}", "whole machine"),
        ("sysctls: {net.ipv4.ip_forward: }", "no valid setting"),
        ("devices: [ttyUSB0]", "not valid"),
        ("platform: windows/amd64", "not valid"),
        ("dns: [resolver]", "not valid"),
        ("mac_address: x", "not valid"),
        ("oom_score_adj: 2000", "-1000 to 1000"),
    ],
)
def test_invalid_option_is_named_in_the_error(option: str, word: str) -> None:
    result = parse_ensemble(TEXT.format(option=option))
    assert result.ensemble is None
    assert [word in error.message for error in result.errors] == [True]


@pytest.mark.parametrize(
    ("config", "expected"),
    [
        ({}, None),
        ({"Healthcheck": {}}, None),
        ({"Healthcheck": {"Test": ["NONE"]}}, None),
        ({"Healthcheck": {"Test": ["CMD"]}}, None),
        (
            {"Healthcheck": {"Test": ["CMD", "curl", "-f", "localhost"], "Retries": 5}},
            {"exec": ["curl", "-f", "localhost"], "timeout": 30_000_000_000, "retries": 5},
        ),
        (
            {"Healthcheck": {"Test": ["CMD-SHELL", "a || exit 1"], "Timeout": 1, "StartInterval": 2}},
            {"exec": ["/bin/sh", "-c", "a || exit 1"], "timeout": 1, "start_interval": 2},
        ),
        (
            {
                "Healthcheck": {"Test": ["CMD-SHELL", "a"], "Timeout": 1, "Interval": 2, "StartPeriod": 3},
                "Shell": ["/bin/bash", "-ec"],
            },
            {"exec": ["/bin/bash", "-ec", "a"], "timeout": 1, "interval": 2, "start_period": 3},
        ),
    ],
)
def test_image_healthcheck_is_converted_to_a_dms_health_check(
    config: dict[str, Any], expected: dict[str, Any] | None
) -> None:
    found = parse_image_healthcheck(config)
    assert found == (expected and {"type": "command", "on_unhealthy": "keep"} | expected)
    document = container.build_container_document(make_request(), AROUND, check=found)
    assert document["Healthcheck"] == {"Test": ["NONE"]}
    marks = {"State": {"Status": "running"}, "Config": {"Labels": document["Labels"]}}
    assert state.parse_inspected_container(marks).image_check == found


def test_compose_cpuset_reaches_the_engine_and_requires_a_current_release() -> None:
    ensemble = translate_compose("services: {web: {image: app, cpuset: '0-1'}}").ensemble
    asked = make_request(workload=ensemble.allocations["web"].workload)
    assert container.build_container_document(asked, AROUND)["HostConfig"]["CpusetCpus"] == "0-1"
    assert "cpuset" in RequestedEnsemble.from_ensemble(ensemble).nodes[0].features
