"""Read a container's options for its machine and its network: devices, groups, kernel settings and host names."""

from __future__ import annotations

import re
from collections.abc import Callable
from ipaddress import ip_address
from typing import Any, Final

from deployments.ensemble import fragments, units
from deployments.ensemble.members.fields import Fields, text_of
from deployments.ensemble.names import ALIAS, is_host_name
from deployments.ensemble.problems import join
from deployments.ensemble.text.tree import Mapping, Scalar

# Labels by which a site finds its containers begin with this, so no workload may set one.
OWN_LABELS: Final = "dms."
PLATFORM: Final = "platform"
HOST: Final = "host"
NO_LIMIT: Final = -1
_PAIRS: fragments.Schema = {
    "anyOf": [
        {"type": "object", "additionalProperties": {"type": ["string", "number", "boolean", "null"]}},
        {"type": "array", "items": fragments.TEXT},
    ]
}
MEMBERS: fragments.Schema = {
    PLATFORM: fragments.text("docker: the platform of the image, such as linux/arm64"),
    "labels": _PAIRS | {"description": "docker: labels of the container, for other programs"},
    "stdin_open": {"type": "boolean", "description": "docker: standard input stays open; default: false"},
    "stdin_once": {
        "type": "boolean",
        "description": "docker: standard input comes from one session and ends with it; default: false",
    },
    "group_add": fragments.items(
        {"type": ["integer", "string"]}, "docker: further groups of its user, by number or name"
    ),
    "cap_drop": fragments.items(fragments.TEXT, "docker: kernel capabilities that it does without, or ALL"),
    "security_opt": fragments.items(
        fragments.TEXT, "docker: such as no-new-privileges:true; others need the owner's allowance"
    ),
    "devices": fragments.items(
        fragments.TEXT, "docker: devices such as /dev/dri, which the node's owner must allow"
    ),
    "device_cgroup_rules": fragments.items(
        fragments.TEXT, "docker: such as c 188:* rmw, which the node's owner must allow"
    ),
    "sysctls": _PAIRS | {"description": "docker: kernel settings, which the node's owner must allow"},
    "oom_score_adj": {
        "type": "integer",
        "minimum": -1000,
        "maximum": 1000,
        "description": "docker: above 0, it ends sooner when memory is short; below 0 the node's owner must allow",
    },
    "pids_limit": {"type": "integer", "minimum": NO_LIMIT, "description": "docker: number of processes"},
    "links": fragments.items(
        fragments.TEXT, "docker: names by which only it finds others on the same node, such as db:mysql"
    ),
    "dns": fragments.items(fragments.TEXT, "docker: addresses of its name servers"),
    "dns_search": fragments.items(fragments.TEXT, "docker: domains in which short names are looked up"),
    "dns_opt": fragments.items(fragments.TEXT, "docker: options of name lookups, such as ndots:1"),
    "domainname": fragments.text("docker: the domain of its host name"),
    "mac_address": fragments.text("docker: its hardware address in the ensemble's network"),
} | {
    key: fragments.one_of((HOST,), f"docker: the node's own {what}, which its owner must allow")
    for key, what in (("userns_mode", "users"), ("uts", "host name"), ("cgroup", "control groups"))
}
_CAPABILITY = re.compile(r"(?:CAP_)?[A-Z][A-Z_]{2,30}", re.IGNORECASE)
# Other names of architectures, and those that images have.
ARCHITECTURES: Final = {
    "x86_64": "amd64",
    "x86-64": "amd64",
    "aarch64": "arm64",
    "i386": "386",
    "i686": "386",
}
_ARCHITECTURES = "386|amd64|x86_64|arm|arm64|aarch64|loong64|mips64le|ppc64le|riscv64|s390x"
_PLATFORM = re.compile(rf"(?:linux/)?(?:{_ARCHITECTURES})(?:/v[0-9]{{1,2}})?|linux")
_PATH = r"/[^:,\x00]{1,500}"
# Lists of texts, each with the form of an item and an example.
_LISTS: Final = {
    "group_add": (re.compile(r"[0-9]{1,10}|[A-Za-z_][A-Za-z0-9_-]{0,31}"), "the number or name of a group"),
    "cap_drop": (_CAPABILITY, "such as NET_RAW, or ALL"),
    "security_opt": (
        re.compile(
            r"(?:no-new-privileges|seccomp|apparmor|label|systempaths|writable-cgroups)(?:[:=].{1,200})?"
        ),
        "such as no-new-privileges:true or apparmor:unconfined",
    ),
    "devices": (
        re.compile(
            rf"{_PATH}(?::{_PATH})?(?::[rwm]{{1,3}})?|[a-z][a-z0-9.-]*/[A-Za-z0-9_.-]+=[A-Za-z0-9_.:-]+"
        ),
        "such as /dev/ttyUSB0, /dev/dri:/dev/dri:rw or vendor.com/device=name",
    ),
    "device_cgroup_rules": (
        re.compile(r"[abc] (?:[0-9]+|\*):(?:[0-9]+|\*) [rwm]{1,3}"),
        "such as c 188:* rmw",
    ),
    "links": (re.compile(rf"{ALIAS.pattern}:{ALIAS.pattern}"), "such as db:mysql"),
    "dns_opt": (re.compile(r"[a-z][a-z0-9-]{0,30}(?::[0-9]{1,5})?"), "such as ndots:1"),
}
_MAC = re.compile(r"(?:[0-9A-Fa-f]{2}[:-]){5}[0-9A-Fa-f]{2}")
_SYSCTL = re.compile(r"[a-z][a-z0-9_]*(?:[./][A-Za-z0-9_*-]+)+")
# The settings that each container has for itself; the kernel has one value of all others.
_OWN_SYSCTLS = re.compile(
    r"(?:net|fs[./]mqueue)[./].*|kernel[./](?:msgmax|msgmnb|msgmni|sem|shmall|shmmax|shmmni|shm_rmid_forced)"
)


def architecture_of(platform: str) -> str:
    """Return the architecture of a platform as images name it; an empty text for any."""
    name = platform.removeprefix("linux").lstrip("/").partition("/")[0]
    return ARCHITECTURES.get(name, name)


def read_surroundings(execution: Fields) -> dict[str, Any]:
    """Return the options that the execution has, in the form of the executor."""
    found: dict[str, Any] = {}
    if execution.items.keys().isdisjoint(MEMBERS):
        return found
    for key in ("stdin_open", "stdin_once"):
        if execution.boolean(key):
            found[key] = True
    for key, (pattern, example) in _LISTS.items():
        if texts := matching(execution, key, pattern, example):
            found[key] = texts
    if servers := _texts(execution, "dns", _is_address, "an address such as 9.9.9.9"):
        found["dns"] = servers
    if domains := _texts(execution, "dns_search", _is_domain, "a domain such as example.org"):
        found["dns_search"] = domains
    for key, pattern, example in (
        (PLATFORM, _PLATFORM, "such as linux/amd64 or linux/arm64"),
        ("mac_address", _MAC, "such as 02:42:ac:11:00:03"),
    ):
        if text := execution.text(key):
            if not pattern.fullmatch(text):
                execution.error(key, f"{text[:60]!r} is not valid here", example)
            found[key] = text
    if name := execution.text("domainname"):
        if not is_host_name(name):
            execution.error("domainname", f"{name[:60]!r} is no domain", "such as example.org")
        found["domainname"] = name
    for key in ("userns_mode", "uts", "cgroup"):
        # Other values than `host` ask for nothing, and stay for the executor.
        if text := execution.text(key):
            found[key] = text
    for key, low, high in (("oom_score_adj", -1000, 1000), ("pids_limit", NO_LIMIT, units.MAX_INTEGER)):
        if number := execution.integer(key, low, high):
            found[key] = number
    if labels := _labels(execution):
        found["labels"] = labels
    if settings := _sysctls(execution):
        found["sysctls"] = settings
    return found


def matching(execution: Fields, key: str, pattern: re.Pattern[str], example: str) -> list[str]:
    """Return a list of texts that match the pattern. A single text counts as a list of one, as in compose files."""
    return _texts(execution, key, lambda text: pattern.fullmatch(text) is not None, example)


def _texts(execution: Fields, key: str, is_valid: Callable[[str], bool], example: str) -> list[str]:
    node = execution.find(key)
    if node is None:
        return []
    rows = [(join(execution.path, key), node)] if isinstance(node, Scalar) else execution.rows(key)
    found = []
    for where, item in rows:
        if isinstance(item, Scalar) and isinstance(item.value, int) and not isinstance(item.value, bool):
            text = item.text  # the number of a group
        else:
            text = text_of(execution.context, item, where)
        if text and not is_valid(text):
            execution.report.error(where, item.mark, f"{text[:60]!r} is not valid here", example)
        found.append(text)
    return found


def _is_address(text: str) -> bool:
    try:
        ip_address(text)
    except ValueError:
        return False
    return True


def _is_domain(text: str) -> bool:
    return text == "." or is_host_name(text)


def _pairs(execution: Fields, key: str) -> dict[str, str]:
    """Return names and texts of a map, or of a list of NAME=TEXT as compose files also write it."""
    node = execution.find(key)
    found: dict[str, str] = {}
    if isinstance(node, Mapping):
        for name, item in node.items.items():
            if isinstance(item, Scalar):
                found[name] = "" if item.value is None else item.text
            else:
                execution.report.error(
                    join(join(execution.path, key), name),
                    item.mark,
                    "must be a single value",
                    "put it in quotes",
                )
        return found
    for path, item in execution.rows(key, hint="write `NAME: VALUE` lines"):
        name, _, text = text_of(execution.context, item, path).partition("=")
        found[name] = text
    return found


def _labels(execution: Fields) -> dict[str, str]:
    labels = _pairs(execution, "labels")
    for name in labels:
        if name.startswith(OWN_LABELS) or not name.strip():
            shown = f"the label {name[:60]!r}"
            hint = f"labels that begin with {OWN_LABELS} are those of the site" if name else "give it a name"
            execution.error("labels", f"{shown} cannot be set", hint)
    return labels


def _sysctls(execution: Fields) -> dict[str, str]:
    settings = _pairs(execution, "sysctls")
    for name, text in settings.items():
        if not _SYSCTL.fullmatch(name) or not text.strip():
            execution.error(
                "sysctls", f"{name[:60]!r} has no valid setting", "such as net.ipv4.ip_forward: 1"
            )
        elif not _OWN_SYSCTLS.fullmatch(name):
            hint = f"its owner sets it there: sysctl -w {name}={text[:40]}"
            execution.error("sysctls", f"{name} holds for the whole machine, not for one container", hint)
    return settings
