"""Each member of a compose file, at every depth, changes the ensemble or is listed."""

import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from deployments.compose.notes import Translation
from deployments.compose.project.path_patterns import SILENT, generalize_path
from deployments.compose.translation import translate_compose
from dmsweb.client.uploads.compose import translate_compose_files
from dmsweb.client.uploads.uploads import Uploads
from tests.support.deployments.compose_translation import SERVICE
from tests.support.require import require

pytestmark = pytest.mark.ci

S = "services.*"
GPU = {
    "capabilities": ["gpu", "video"],
    "count": 2,
    "device_ids": ["1"],
    "driver": "amd",
    "options": {"a": "b"},
}
HOOK = {"command": "y", "user": "7", "privileged": True, "working_dir": "/x", "environment": {"A": "b"}}
FILE = {"source": "other", "target": "/x", "uid": "7", "gid": "7", "mode": "0400"}
SOURCE = {
    "name": "x",
    "environment": "PATH",
    "file": "other.env",
    "labels": {"a": "b"},
    "template_driver": "golang",
}
UPDATE = {"parallelism": 2, "delay": "5s", "failure_action": "continue", "monitor": "5s"}
UPDATE |= {"max_failure_ratio": 0.5, "order": "start-first"}
DESCRIBED = {"driver_opts": {"a": "b"}, "labels": {"a": "b"}}
LIMIT = ({"soft": 5, "hard": 9}, {"soft": 6, "hard": 8})
# For each map: the least that it needs, and a value of each member that makes a difference in compose.
MAPS: dict[str, tuple[dict[str, Any], dict[str, Any]]] = {
    S: ({}, SERVICE | {"deploy": {"replicas": 2}, "cpu_period": 50000, "pull_policy": "never"}),
    f"{S}.build": (
        {"context": "."},
        {
            "context": "folder", "dockerfile": "folder/Dockerfile", "dockerfile_inline": "FROM b", "pull": True,
            "entitlements": ["network.host"], "args": {"A": "b"}, "ssh": ["default"], "labels": {"a": "b"},
            "cache_from": ["a"], "cache_to": ["a"], "no_cache": True, "no_cache_filter": ["a"], "network": "none",
            "additional_contexts": {"a": "folder"}, "provenance": True, "sbom": True, "target": "a", "tags": ["b"],
            "shm_size": "1g", "extra_hosts": ["a:10.0.0.1"], "isolation": "hyperv", "privileged": True,
            "secrets": ["file"], "ulimits": {"nofile": 9}, "platforms": ["linux/arm64"],
        },
    ),
    f"{S}.build.secrets[]": ({"source": "file"}, FILE | {"target": "x"}),
    f"{S}.build.ulimits.*": LIMIT,
    f"{S}.configs[]": ({"source": "file"}, FILE),
    f"{S}.secrets[]": ({"source": "file"}, FILE),
    f"{S}.depends_on.*": (
        {"condition": "service_started"},
        {"condition": "service_completed_successfully", "restart": True, "required": False},
    ),
    f"{S}.deploy": (
        {},
        {
            "mode": "global", "endpoint_mode": "dnsrr", "replicas": 2, "labels": {"a": "b"},
            "placement": {"constraints": ["a==b"]},
        },
    ),
    f"{S}.deploy.update_config": ({}, UPDATE),
    f"{S}.deploy.rollback_config": ({}, UPDATE),
    f"{S}.deploy.restart_policy": (
        {"condition": "any"},
        {"condition": "none", "delay": "5s", "max_attempts": 3, "window": "5s"},
    ),
    f"{S}.deploy.resources.limits": ({}, {"cpus": 1, "memory": "1g", "pids": 9}),
    f"{S}.deploy.resources.reservations": (
        {},
        {"cpus": 1, "memory": "1g", "generic_resources": [{"discrete_resource_spec": {"kind": "a", "value": 1}}]},
    ),
    f"{S}.deploy.resources.reservations.devices[]": ({"capabilities": ["gpu"], "count": 1}, GPU),
    f"{S}.gpus[]": ({"count": 1}, GPU),
    f"{S}.devices[]": (
        {"source": "/dev/a", "target": "/dev/a"}, {"source": "/dev/b", "target": "/dev/b", "permissions": "r"},
    ),
    f"{S}.env_file[]": ({"path": "file.env"}, {"path": "other.env", "format": "raw", "required": False}),
    f"{S}.extends": ({"service": "db"}, {"service": "cache", "file": "other.yaml"}),
    f"{S}.healthcheck": (
        {"test": "x"},
        {
            "disable": True, "interval": "7s", "retries": 7, "test": "y", "timeout": "7s", "start_period": "7s",
            "start_interval": "7s",
        },
    ),
    f"{S}.networks.*": (
        {},
        {
            "aliases": ["x"], "interface_name": "x", "ipv4_address": "10.9.0.5", "ipv6_address": "fd00::5",
            "link_local_ips": ["169.254.8.8"], "mac_address": "02:42:ac:11:00:03", "driver_opts": {"a": "b"},
            "priority": 5, "gw_priority": 5,
        },
    ),
    f"{S}.ports[]": (
        {"target": 80},
        {
            "name": "x", "mode": "host", "host_ip": "127.0.0.1", "target": 81, "published": 20001, "protocol": "udp",
            "app_protocol": "http",
        },
    ),
    f"{S}.pre_start[]": ({"command": "x"}, HOOK | {"image": "c", "per_replica": True}),
    f"{S}.post_start[]": ({"command": "x"}, HOOK),
    f"{S}.pre_stop[]": ({"command": "x"}, HOOK),
    f"{S}.ulimits.*": LIMIT,
    f"{S}.volumes[]": (
        {"type": "volume", "source": "data", "target": "/x"},
        {
            "type": "tmpfs", "source": "other", "target": "/y", "read_only": True, "consistency": "cached",
            "image": {"subpath": "x"},
        },
    ),
    f"{S}.volumes[].bind": (
        {}, {"propagation": "rshared", "create_host_path": False, "recursive": "disabled", "selinux": "Z"},
    ),
    f"{S}.volumes[].volume": ({}, {"labels": {"a": "b"}, "nocopy": True, "subpath": "x"}),
    f"{S}.volumes[].tmpfs": ({}, {"size": "1m", "mode": 448}),
    "networks.*": (
        {},
        {
            "name": "x", "driver": "macvlan", "driver_opts": {"a": "b"}, "external": True, "internal": True,
            "enable_ipv4": False, "enable_ipv6": True, "attachable": True, "labels": {"a": "b"},
        },
    ),
    "networks.*.ipam": ({}, {"driver": "x", "options": {"a": "b"}}),
    "networks.*.ipam.config[]": (
        {"subnet": "10.9.0.0/24"},
        {"subnet": "10.8.0.0/24", "ip_range": "10.9.0.0/25", "gateway": "10.9.0.9", "aux_addresses": {"a": "10.9.0.7"}},
    ),
    "volumes.*": ({}, {"name": "x", "driver": "nfs", "external": True, **DESCRIBED}),
    "secrets.*": ({"file": "file.env"}, SOURCE | {"external": True, "driver": "x", "driver_opts": {"a": "b"}}),
    "configs.*": ({"file": "file.env"}, SOURCE | {"external": True, "content": "y"}),
    **{f"{section}.*.external": ({}, {"name": "x"}) for section in ("networks", "volumes", "secrets", "configs")},
}  # fmt: skip
# A member that counts only beside another one has its own least map.
BESIDE: dict[str, dict[str, Any]] = {
    f"{S}.cpu_period": {"cpu_quota": 25000},
    f"{S}.depends_on.*.required": {"condition": "service_completed_successfully"},
    f"{S}.env_file[].required": {"path": "missing.env"},
    "secrets.*.name": {"external": True},
    "configs.*.name": {"external": True},
    "secrets.*.environment": {},
    "configs.*.environment": {},
    "configs.*.content": {},
}
# The maps on the way to a nested one need these.
AROUND: dict[str, dict[str, Any]] = {
    f"{S}.volumes[].bind": {"type": "bind", "source": "/srv/x", "target": "/x"},
    f"{S}.volumes[].volume": {"type": "volume", "source": "data", "target": "/x"},
    f"{S}.volumes[].tmpfs": {"type": "tmpfs", "target": "/x"},
}
# The name that stands for `*` below each key.
NAMES = {"services": "web", "depends_on": "db", "ulimits": "nofile", "networks": "one", "volumes": "data"}
# `deploy` lists these as a whole. The loader reads `include`, and test_compose_project.py has its members.
WHOLE = (
    *(
        f"{S}.{name}"
        for name in ("blkio_config", "credential_spec", "develop", "logging", "models", "provider")
    ),
    f"{S}.deploy.placement",
    f"{S}.deploy.resources.reservations.generic_resources",
    f"{S}.volumes[].image",
    "models",
    "include",
)


@pytest.fixture(scope="module")
def folder(tmp_path_factory: pytest.TempPathFactory) -> Path:
    made = tmp_path_factory.mktemp("members")
    (made / "folder").mkdir()
    for name, text in {
        "Dockerfile": "FROM a",
        "folder/Dockerfile": "FROM b",
        "file.env": "A='1'",
        "other.env": "B=2",
        "other.yaml": "services: {db: {user: other}}",
    }.items():
        (made / name).write_text(text)
    return made


def translated(folder: Path, general: str, members: dict[str, Any]) -> Translation:
    """Translate a project that has a map with these members at a general path."""
    used = {"volumes": ["data:/data"], "networks": ["one"], "secrets": ["file"], "configs": ["file"]}
    section = general.partition(".")[0]
    document: dict[str, Any] = {
        "services": {
            "web": {"image": "a"} | ({section: used[section]} if section in used else {}),
            "db": {"image": "b", "volumes": ["other:/x"], "networks": ["default", "one"]},
            "cache": {"image": "c", "user": "7"},
        },
        "networks": {"one": {"ipam": {"config": [{"subnet": "10.9.0.0/24"}]}}, "two": {}},
        "volumes": {"data": {}, "other": {}},
        **{
            kind: {"file": {"file": "file.env"}, "other": {"file": "other.env"}}
            for kind in ("configs", "secrets")
        },
    }
    if section != "services":
        document[section][NAMES.get(section, "file")] = {}
    node = around = document
    steps = general.split(".")
    for before, step in zip(["", *steps], steps, strict=False):
        key, around = NAMES.get(before, "file") if step == "*" else step.removesuffix("[]"), node
        node = around.setdefault(key, [{}])[0] if step.endswith("[]") else around.setdefault(key, {})
    around |= AROUND.get(general, {})
    node |= members
    return translate_compose_files(
        ["compose.yaml"], folder, content=json.dumps(document).encode(), profiles=["p"], uploads=Uploads()
    )


@pytest.mark.parametrize(
    ("general", "name"), [(path, name) for path, (_, members) in MAPS.items() for name in members]
)
def test_each_compose_field_is_translated_or_reported(folder: Path, general: str, name: str) -> None:
    least, members = MAPS[general]
    least = BESIDE.get(f"{general}.{name}", least)
    without, done = (translated(folder, general, least | more) for more in ({}, {name: members[name]}))
    assert all("cannot be read" in error.message for error in without.errors)
    if f"{general}.{name}" in {"configs.*.name", "configs.*.external.name"}:
        assert done.errors  # a site stores no configs, so an external one is always missing
        return
    assert not done.errors
    notes = [{(note.path, note.message) for note in one.not_carried} for one in (without, done)]
    covered = any(
        general.startswith(generalize_path(path)) and "must allow" not in said for path, said in notes[0]
    )
    shows = done.ensemble != without.ensemble or notes[0] != notes[1] or covered
    assert shows != (f"{general}.{name}" in SILENT)


def members_of(schema: dict[str, Any], node: Any, general: str) -> Iterator[str]:
    """Return the general paths of all members below a node of a JSON schema."""
    if not isinstance(node, dict):
        return
    if "$ref" in node:
        _, section, name = node["$ref"].split("/")
        yield from members_of(schema, schema[section][name], general)
    for one in node.get("oneOf", ()):
        yield from members_of(schema, one, general)
    for name, one in node.get("properties", {}).items():
        yield (path := f"{general}.{name}".lstrip("."))
        yield from members_of(schema, one, path)
    for one in node.get("patternProperties", {}).values():
        yield from members_of(schema, one, f"{general}.*")
    yield from members_of(schema, node.get("items"), f"{general}[]")


def test_field_walk_covers_every_field_of_the_compose_schema() -> None:
    """The program of Compose holds the schema by which it checks files."""
    program = Path(require("compose_5")).read_bytes()
    start = program.rindex(b"{", 0, program.index(b'"title": "Compose Specification"'))
    schema, _ = json.JSONDecoder().raw_decode(program[start : start + 500_000].decode(errors="replace"))
    walked = [f"{general}.{name}" for general, (_, members) in MAPS.items() for name in members]
    known = {path for path in members_of(schema, schema, "") if "." in path and not path.startswith(WHOLE)}
    assert len(known) > 200
    assert not {
        path for path in known if not any(f"{one}.".startswith((f"{path}.", f"{path}[")) for one in walked)
    }


def web(members: str, root: str = "") -> Translation:
    done = translate_compose(
        f"services: {{web: {{image: a, {members}}}, db: {{image: b}}}}\n{root}", project="shop"
    )
    assert done.ensemble is not None, done.errors
    return done


@pytest.mark.parametrize(
    ("members", "path"),
    [
        ("uts: other", "uts"),
        ("userns_mode: keep-id", "userns_mode"),
        ("cgroup: private", "cgroup"),
        ("hostname: a_b", "hostname"),
        ("pull_policy: daily", "pull_policy"),
        ("ports: ['20001-20009:80']", "ports[0]"),
        ("links: [db]", "links"),
        ("volumes: ['data:/x:z']", "volumes[0]"),
        ("volumes: ['data:/x:ro,Z']", "volumes[0]"),
        ("volumes: ['a:/x']", "volumes[0]"),
        ("depends_on: {db: {restart: true}}", "depends_on.db.restart"),
        ("depends_on: {db: {condition: service_started, later: 1}}", "depends_on.db.later"),
        ("ulimits: {nofile: {soft: 1, hard: 2, later: 3}}", "ulimits.nofile.later"),
        ("healthcheck: {disable: true, later: 1}", "healthcheck.later"),
    ],
)
def test_untranslatable_value_is_reported_once(members: str, path: str) -> None:
    assert [note.path for note in web(members).not_carried] == [f"services.web.{path}"]


@pytest.mark.parametrize(
    ("members", "key", "value"),
    [
        ("labels: {a: null}", "labels", {"a": ""}),
        ("dns: ['', 10.0.0.1, 10.0.0.1]", "dns", ["10.0.0.1"]),
        ("extra_hosts: ['a=10.0.0.1,[::1]']", "extra_hosts", ["a:10.0.0.1", "a:::1"]),
        ("extra_hosts: {a: [10.0.0.1, 10.0.0.2]}", "extra_hosts", ["a:10.0.0.1", "a:10.0.0.2"]),
        ("deploy: {resources: {limits: {pids: 9}}}", "pids_limit", 9),
    ],
)
def test_each_value_form_accepted_by_compose_is_parsed(members: str, key: str, value: object) -> None:
    done = web(members)
    assert done.ensemble and done.ensemble.allocations["web"].workload.document()[key] == value


def test_restart_with_the_network_owner_is_not_reported_as_lost() -> None:
    assert not web("network_mode: 'service:db', depends_on: {db: {restart: true}}").not_carried


@pytest.mark.parametrize(
    ("members", "aliases"),
    [
        ("environment: {URL: 'postgres://shop-db-1:5432'}", ["shop-db-1"]),
        ("command: ping shop-db-1", ["shop-db-1"]),
        ("healthcheck: {test: ping shop-db-1}", ["shop-db-1"]),
        ("configs: [upstream]", ["shop-db-1"]),
        ("command: ping db shop-db-10 other-db-1", []),
    ],
)
def test_container_name_becomes_an_alias_if_the_project_refers_to_it(
    members: str, aliases: list[str]
) -> None:
    done = web(members, "configs: {upstream: {content: 'server shop-db-1;'}}")
    assert done.ensemble
    assert list(done.ensemble.allocations["db"].workload.document().get("network_aliases", ())) == aliases


def test_container_name_of_a_replica_is_reported_with_a_hint() -> None:
    (note,) = web("scale: 2, command: ping shop-web-2").not_carried
    assert (note.path, note.hint) == ("services.web", "write web-2")


def test_legacy_external_volume_syntax_names_the_volume_and_finds_earlier_data() -> None:
    done = web("volumes: ['data:/x']", "volumes: {data: {external: {name: shared}}}")
    assert done.ensemble
    (volume,) = done.ensemble.allocations["web"].volumes
    assert (volume.src, volume.formerly) == ("shared", ("shop_data",))


def test_gpu_count_is_translated() -> None:
    done = web("gpus: [{driver: nvidia, count: 2}]")
    assert done.ensemble and len(done.ensemble.allocations["web"].resources.gpus) == 2
    assert not done.not_carried


def test_scale_sets_the_number_of_replicas() -> None:
    done = web("scale: 2")
    assert done.ensemble and sorted(done.ensemble.allocations) == ["db", "web-1", "web-2"]


@pytest.mark.parametrize(
    ("path", "general"),
    [
        ("services.test.healthcheck.test", "services.*.healthcheck.test"),
        ("services['a.b[0]'].ports[12].mode", "services.*.ports[].mode"),
        ("services.networks.networks.networks.aliases", "services.*.networks.*.aliases"),
    ],
)
def test_generalized_path_contains_no_service_or_volume_names(path: str, general: str) -> None:
    assert generalize_path(path) == general


@pytest.mark.parametrize(
    "member",
    [
        "runtime: runsc",
        "volumes: ['data:var/lib/data']",
        "volumes: ['data:/data:readonly']",
        "volumes: {data: /data}",
        "volumes: [{type: image, source: b, target: /x}]",
        "volumes: [/dev/shm]",
        "volumes_from: [missing]",
        "depends_on: [missing]",
        "secrets: [missing]",
        "ports: ['80:http']",
        "environment: {A: [1]}",
        "mem_limit: 2 gigs",
        "restart: unless_stopped",
        "healthcheck: {test: [curl, localhost]}",
        "stop_grace_period: long",
    ],
)
def test_value_that_the_service_would_run_without_is_an_error(member: str) -> None:
    (error,) = translate_compose(f"services: {{web: {{image: a, {member}}}}}").errors
    assert error.path.startswith(f"services.web.{member.partition(':')[0]}")


def test_tmpfs_mount_stays_in_memory() -> None:
    done = web("tmpfs: /run, volumes: [{type: tmpfs, target: /keys, tmpfs: {size: 64MB}}]")
    assert done.ensemble.allocations["web"].workload.tmpfs == ("/run", "/keys:size=64m")
    assert not done.not_carried
