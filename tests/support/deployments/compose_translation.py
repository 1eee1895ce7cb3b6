"""Inputs for the translation of compose files, and access to its result."""

import hashlib
import posixpath
from typing import Any, ClassVar

from deployments.compose.notes import Translation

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


def get_allocation_spec(done: Translation, name: str = "web") -> Any:
    assert done.ensemble is not None
    return done.ensemble.allocations[name]


class FakePacks:
    """Beside the compose file lie a program, a binary file, and two folders."""

    kinds: ClassVar = {"./run": "file", "./bin": "file", "./site": "folder", "./config": "folder"}

    def detect_kind(self, name: str) -> str:
        return str(self.kinds.get(name, ""))

    def read_mode(self, name: str) -> int:
        return 0o755 if name == "./run" else 0o644

    def read_mtime(self, name: str) -> str:
        return ""

    def resolve_path(self, name: str) -> str:
        return posixpath.normpath(f"/project/{name}")

    def pack_path(self, name: str) -> str:
        return hashlib.sha256(name.encode()).hexdigest()


class FakeSources(FakePacks):
    """A folder with a Dockerfile, and another one beside it."""

    def pack_build_context(self, name: str, dockerfile: str, *, inline: str = "") -> str:
        return self.pack_path(name)

    kinds: ClassVar = {"./app": "folder", "./app/Dockerfile": "file", "./app/../Other": "file"}
