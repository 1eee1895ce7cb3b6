"""docs/reference/compose-fields.md says what becomes of every field of a compose file, and the code does it."""

from __future__ import annotations

import json
import re

import pytest
import yaml

from deployments.spec.translate import compose_fields, translate_compose
from tests.support.require import ROOT

PAGE = (ROOT / "docs/reference/compose-fields.md").read_text(encoding="utf-8")
ROW = re.compile(r"^\| ((?:`\w+`(?:, )?)+) \| (same|differs|needs allowance|ignored) \|(.*)\|$", re.MULTILINE)
# A usual value of each member. Where the page says `differs`, it is one that makes a difference.
SERVICE = {
    "annotations": {"a": "b"},
    "attach": False,
    "blkio_config": {"weight": 300},
    "build": ".",
    "cap_add": ["NET_ADMIN"],
    "cap_drop": ["ALL"],
    "cgroup": "host",
    "cgroup_parent": "x",
    "command": "serve",
    "configs": ["file"],
    "container_name": "x",
    "cpu_count": 2,
    "cpu_percent": 50,
    "cpu_period": 100000,
    "cpu_quota": 50000,
    "cpu_rt_period": "1ms",
    "cpu_rt_runtime": "1ms",
    "cpu_shares": 512,
    "cpus": 0.5,
    "cpuset": "0",
    "credential_spec": {"file": "x"},
    "depends_on": ["db"],
    "deploy": {"replicas": 1},
    "develop": {"watch": []},
    "device_cgroup_rules": ["c 1:3 mr"],
    "devices": ["/dev/dri"],
    "dns": "9.9.9.9",
    "dns_opt": ["ndots:1"],
    "dns_search": "example.org",
    "domainname": "example.org",
    "entrypoint": ["x"],
    "env_file": "file.env",
    "environment": {"A": "1"},
    "expose": ["80"],
    "extends": "db",
    "external_links": ["x"],
    "extra_hosts": ["a:10.0.0.1"],
    "gpus": [{"driver": "nvidia", "count": 1}],
    "group_add": ["audio"],
    "healthcheck": {"test": ["CMD", "x"]},
    "hostname": "x",
    "image": "b",
    "init": True,
    "ipc": "host",
    "isolation": "hyperv",
    "label_file": "file.env",
    "labels": {"a": "b"},
    "links": ["db:x"],
    "logging": {"driver": "json-file"},
    "mac_address": "02:42:ac:11:00:03",
    "mem_limit": "64m",
    "mem_reservation": "32m",
    "mem_swappiness": 1,
    "memswap_limit": "1g",
    "models": ["m"],
    "network_mode": "none",
    "networks": ["one", "two"],
    "oom_kill_disable": True,
    "oom_score_adj": 100,
    "pid": "host",
    "pids_limit": 100,
    "platform": "linux/amd64",
    "ports": ["20001:80"],
    "post_start": [{"command": "x"}],
    "pre_start": [{"command": "x"}],
    "pre_stop": [{"command": "x"}],
    "privileged": True,
    "profiles": ["p"],
    "provider": {"type": "x"},
    "pull_policy": "always",
    "pull_refresh_after": "1d",
    "read_only": True,
    "restart": "always",
    "runtime": "nvidia",
    "scale": 2,
    "secrets": ["file"],
    "security_opt": ["no-new-privileges:true"],
    "shm_size": "64m",
    "stdin_open": True,
    "stop_grace_period": "5s",
    "stop_signal": "SIGINT",
    "storage_opt": {"size": "1G"},
    "sysctls": {"net.core.somaxconn": "1024"},
    "tmpfs": "/run",
    "tty": True,
    "ulimits": {"nofile": 1024},
    "use_api_socket": True,
    "user": "1000",
    "userns_mode": "host",
    "uts": "host",
    "volumes": ["data:/data"],
    "volumes_from": ["db"],
    "working_dir": "/x",
}


def table(heading: str) -> dict[str, str]:
    """Return what the page says of each member below a heading."""
    section = PAGE.partition(f"\n## {heading}\n")[2].partition("\n## ")[0]
    found: dict[str, str] = {}
    for names, said, _ in ROW.findall(section):
        for name in re.findall(r"`(\w+)`", names):
            assert name not in found, f"{name} has two rows"
            found[name] = said
    return found


def test_manual_has_a_row_for_every_compose_field() -> None:
    assert table("Service fields").keys() == compose_fields.SERVICE == SERVICE.keys()
    assert table("Top-level fields").keys() == compose_fields.ROOT


@pytest.mark.parametrize(("name", "said"), table("Service fields").items())
def test_manual_matches_how_each_compose_field_is_translated(name: str, said: str) -> None:
    document = {
        "services": {
            "web": {"image": "a"} | {name: SERVICE[name]},
            "db": {"image": "b", "volumes": ["data:/x"]},
        },
        "volumes": {"data": {}},
        "networks": {"one": {}, "two": {}},
        "configs": {"file": {"content": "x"}},
        "secrets": {"file": {"file": "file.env"}},
    }
    done = translate_compose(
        json.dumps(document), environ={}, files={"file.env": "A=1"}.get, profiles=frozenset({"p"})
    )
    assert done.ensemble is not None, done.errors
    listed = [one.message for one in done.not_carried if one.path.startswith(f"services.web.{name}")]
    if said == "same":
        assert not listed
    elif said == "needs allowance":
        assert "the node's owner must allow it" in listed[0]
    elif said == "ignored":
        assert listed
        assert name not in done.ensemble.allocations["web"].workload.document()


# The judge needs no GPU, names each project itself, and compares one container of a service. On old engines, Compose
# sets no hardware address.
HELD_BY = {
    "file name": "unit/deployments/spec/translate/test_compose_project.py::test_project_name_follows_compose_rules",
    "mac_address": "unit/workers/executors/test_docker_options.py::test_harmless_options_need_no_allowance",
    "gpus": "unit/deployments/spec/translate/test_compose_members.py::test_gpu_count_is_translated",
    "scale": "unit/deployments/spec/translate/test_compose_members.py::test_scale_sets_the_number_of_replicas",
}


def test_every_field_documented_as_identical_is_compared_with_compose_or_tested() -> None:
    seen: set[str] = set()
    for file in (ROOT / "tests" / "e2e" / "judge" / "cases").glob("*/*.yaml"):
        # This loader takes `!reset` as it takes any tag, and leaves `<<` as a key.
        for document in yaml.load_all(file.read_text(), yaml.BaseLoader):
            seen |= {f"file {key}" for key in document}
            seen |= {key for service in document.get("services", {}).values() for key in service}
    same = {name for name, said in table("Service fields").items() if said == "same"}
    same |= {f"file {name}" for name, said in table("Top-level fields").items() if said == "same"}
    assert sorted(same - seen - HELD_BY.keys()) == [], "add them to a case of the judge"
    for test in HELD_BY.values():
        file, _, name = test.partition("::")
        assert f"def {name}(" in (ROOT / "tests" / file).read_text()


@pytest.mark.parametrize(
    ("text", "path", "hint"),
    [
        ("services: {web: {image: a, enviroment: {A: 1}}}", "services.web.enviroment", "environment"),
        ("services: {web: {image: a, healthcheck: {test: x, intervall: 3s}}}", "intervall", "interval"),
        ("service: {web: {image: a}}", "service", "services"),
        ("web: {image: a}", "services", "write `services:` in the first line"),
    ],
)
def test_misspelt_field_gets_a_suggestion(text: str, path: str, hint: str) -> None:
    errors = translate_compose(text).errors
    assert any(error.path.endswith(path) and hint in error.hint for error in errors), errors
