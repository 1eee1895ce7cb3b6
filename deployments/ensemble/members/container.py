"""Read the options of a container that no other executor has, such as `shm_size` and `stop_grace_period`."""

from __future__ import annotations

import base64
import re
from collections.abc import Mapping as MapOf
from ipaddress import ip_address
from typing import Any, Final

from deployments.ensemble import fragments, units
from deployments.ensemble.members.endpoint import MAX_PORT
from deployments.ensemble.members.fields import Fields, Shape, fields, read_duration, text_of
from deployments.ensemble.members.surroundings import MEMBERS as SURROUNDINGS
from deployments.ensemble.members.surroundings import matching, read_surroundings
from deployments.ensemble.names import ALIAS, SECRET, is_host_name
from deployments.ensemble.problems import Mark, join
from deployments.ensemble.text.tree import Mapping, Scalar, Tree
from deployments.formats.entries import ID_MAX, TIME, is_digest

GRACE: Final = "stop_grace_period"
GRACE_MAX_S = 600.0
# The name that stands for the node's own address, as in Docker.
GATEWAY: Final = "host-gateway"
# Sizes as people write them for containers: 512m.
SIZES: Final = {"k": 1 << 10, "m": 1 << 20, "g": 1 << 30, **units.SIZES}
FILES: Final = "files"
BUNDLE: Final = "bundle"
# A file that the node downloads.
URL, CHECKSUM = "url", "checksum"
# The folder from which an image is built travels as a bundle, too.
BUILD, CONTEXT = "build", "context"
KEEP: Final = "keep_container"
UNNAMED: Final = "unnamed_volumes"
# Every compose file has these, and sites of earlier releases must go on running such files. They run them without.
KEEPING: Final = frozenset({KEEP, UNNAMED})
KEEPING_SINCE: Final = "0.3.0"
EXPOSE: Final = "expose"
EXPOSED: fragments.Schema = fragments.items(
    {"type": "integer", "minimum": 1, "maximum": MAX_PORT},
    "TCP ports inside that people can open; vm: also those that other allocations and health checks reach",
)
MODIFIED: Final = "modified"
FILE: fragments.Schema = {
    "path": fragments.text("where it lies in the container"),
    "content": fragments.ANY_TEXT,
    "base64": fragments.text("the content of a file that is no text"),
    "mode": fragments.text("its rights, such as 0755; default: 0644"),
    "uid": {"type": "integer", "description": "the user to whom it belongs; default: 0"},
    "gid": {"type": "integer", "description": "its group; default: 0"},
    MODIFIED: fragments.text("the time of a file with `content` or `base64`, in seconds since 1970"),
    BUNDLE: fragments.text("the digest of an uploaded file or folder"),
    "secret": fragments.text("the name of a secret, whose value is the content"),
    URL: fragments.text("the web address from which the node downloads it, read-only"),
    CHECKSUM: fragments.text("that of the file at `url`: sha256:.. or sha512:.."),
    "read_only": {
        "type": "boolean",
        "description": "a bundle: the container cannot change it; default: true",
    },
}
MEMBERS: fragments.Schema = {
    "init": {"type": "boolean", "description": "docker: a small init is process 1; default: true"},
    "shm_size": fragments.amount("docker: size of /dev/shm, which counts as memory", "bytes"),
    "tmpfs": fragments.items(fragments.TEXT, "docker: folders in memory, such as /run or /run:size=64m"),
    "ulimits": fragments.named(
        {"anyOf": [{"type": "integer"}, {"type": "object"}]}, "docker: limits such as nofile: 65536"
    ),
    "read_only": {"type": "boolean", "description": "docker: the image's files cannot be changed"},
    "stop_signal": fragments.text("docker: the signal that asks it to end; default: the image's"),
    GRACE: fragments.duration("docker: the time to end by itself, at most 10m; default: 10s"),
    "hostname": fragments.text("docker: its own host name; default: its dns_name"),
    "network_aliases": fragments.items(fragments.TEXT, "docker: further names by which others find it"),
    FILES: fragments.items(
        fragments.members(FILE, "a file", "path"),
        "docker: files that are put into the container before it starts",
    ),
    "extra_hosts": fragments.items(fragments.TEXT, "docker: entries of /etc/hosts, such as db:10.0.0.5"),
    EXPOSE: EXPOSED,
    KEEP: {
        "type": "boolean",
        "description": "docker: restarts use the same container, so its files stay; default: false",
    },
    UNNAMED: fragments.items(
        fragments.TEXT, "docker: folders that are volumes, as if the image declared them"
    ),
} | SURROUNDINGS
_SIGNAL = re.compile(r"(?:SIG)?[A-Z][A-Z0-9+]{1,12}|[0-9]{1,2}")
_FOLDER = re.compile(r"/[^:,\x00]{0,1000}(?::[a-z]+(?:=[A-Za-z0-9%]+)?(?:,[a-z]+(?:=[A-Za-z0-9%]+)?)*)?")
VOLUME_PATH: Final = re.compile(
    r"(?!/(?:dev|proc|sys|\.dms)(?:/|$))(?:/(?!\.\.?(?:/|$))[^/\x00]{1,255}){1,40}/?"
)
# Not rtprio, rttime and nice: a thread with real-time priority takes cores from the whole machine.
LIMITS: Final = frozenset(
    {
        "as",
        "core",
        "cpu",
        "data",
        "fsize",
        "locks",
        "memlock",
        "msgqueue",
        "nofile",
        "nproc",
        "rss",
        "sigpending",
        "stack",
    }
)
_SOFT_AND_HARD = Shape("a limit", frozenset({"soft", "hard"}))
_UNLIMITED = -1
_FILE = Shape("a file", FILE.keys())
_MODE = re.compile(r"0?[0-7]{3}")
_WEB = re.compile(r"https?://[^\s/@]+(/\S*)?")
CHECKSUMS: Final = "sha256:[0-9a-f]{64}|sha512:[0-9a-f]{128}"


def read_options(execution: Fields) -> dict[str, Any]:
    """Return the options that the execution has, in the form of the executor."""
    found: dict[str, Any] = {}
    for key in ("init", "read_only", KEEP):
        if (value := execution.boolean(key)) is not None:
            found[key] = value
    if size := execution.quantity("shm_size", SIZES, 1):
        found["shm_size"] = size
    if folders := matching(execution, "tmpfs", _FOLDER, "/run or /run:size=64m"):
        found["tmpfs"] = folders
    if folders := matching(
        execution, UNNAMED, VOLUME_PATH, "a folder such as /data, not in /dev, /proc or /sys"
    ):
        found[UNNAMED] = folders
    if limits := _ulimits(execution):
        found["ulimits"] = limits
    if signal := execution.text("stop_signal"):
        if not _SIGNAL.fullmatch(signal):
            execution.error("stop_signal", f"{signal[:20]!r} is no signal", "such as SIGINT")
        found["stop_signal"] = signal
    grace = read_duration(execution, GRACE, example="30s", zero=True, most_s=GRACE_MAX_S)
    if grace is not None:
        found[GRACE] = grace
    if name := execution.text("hostname"):
        if not is_host_name(name):
            execution.error(
                "hostname", f"{name[:60]!r} is no host name", "letters, digits, inner hyphens, dots"
            )
        found["hostname"] = name
    if names := matching(execution, "network_aliases", ALIAS, "letters, digits, _, - and dots"):
        found["network_aliases"] = names
    if files := read_files(execution):
        found[FILES] = files
    if hosts := read_hosts(execution):
        found["extra_hosts"] = hosts
    if ports := read_exposed(execution):
        found[EXPOSE] = ports
    return found | read_surroundings(execution)


def bundles_of(params: MapOf[str, Any]) -> list[str]:
    """Return the digests of the uploaded files and folders that an execution has."""
    files, build = params.get(FILES), params.get(BUILD)
    found = [str(file[BUNDLE]) for file in files if file.get(BUNDLE)] if isinstance(files, list) else []
    return [*found, str(build[CONTEXT])] if isinstance(build, MapOf) else found


def downloads_of(params: MapOf[str, Any]) -> list[str]:
    """Return the checksums of the files that the node downloads for an execution."""
    files = params.get(FILES)
    return [str(file[CHECKSUM]) for file in files if file.get(URL)] if isinstance(files, list) else []


def read_exposed(execution: Fields) -> list[int]:
    """Return the TCP ports inside that the ensemble names."""
    found = []
    for path, item in execution.rows(EXPOSE):
        text = item.text if isinstance(item, Scalar) else ""
        if text.isdecimal() and len(text) < 10 and 0 < int(text) <= MAX_PORT:
            found.append(int(text))
        else:
            execution.report.error(path, item.mark, f"{text[:20]!r} is no port", f"a number up to {MAX_PORT}")
    return found


def _ulimits(execution: Fields) -> dict[str, dict[str, int]]:
    found = {}
    for name, mark, node in execution.names("ulimits"):
        path = join(join(execution.path, "ulimits"), name)
        if name not in LIMITS:
            execution.report.error(
                path, mark, f"{name[:20]!r} cannot be set", f"one of: {', '.join(sorted(LIMITS))}"
            )
        found[name] = _limit(execution, name, node, path, mark)
    return found


def _limit(execution: Fields, name: str, node: Tree, path: str, mark: Mark) -> dict[str, int]:
    if isinstance(node, Mapping):
        one = fields(execution.context, _SOFT_AND_HARD, node, path)
        keys = {"soft": "soft", "hard": "hard"}
    else:
        # A single number is both limits.
        one = Fields(execution.context, Shape("a limit", {name}), Mapping({name: node}, mark, {}), path, mark)
        keys = {"soft": name, "hard": name}
    if one is None:
        return {}
    return {
        ours: one.integer(key, _UNLIMITED, units.MAX_INTEGER, required="a number, or -1 for no limit")
        for ours, key in keys.items()
    }


def read_files(execution: Fields) -> list[dict[str, Any]]:
    """Return the files that are put into the execution, each with its path."""
    found = []
    for path, item in execution.rows(FILES):
        one = fields(execution.context, _FILE, item, path)
        if one is None:
            continue
        place = one.text("path", required="such as /etc/app/config.yml")
        if place and (not place.startswith("/") or ".." in place.split("/") or place.endswith("/")):
            one.error("path", f"{place[:60]!r} is no absolute path of a file", "such as /etc/app/config.yml")
        file: dict[str, Any] = {"path": place}
        if digest := one.text(BUNDLE):
            file |= _bundle(one, digest)
        elif url := one.text(URL):
            file |= read_download(one, URL, url)
            _exclude(one, URL, "content", "base64", "mode", "secret")
        elif secret := one.text("secret"):
            file |= _secret(one, secret)
        elif text := one.text("base64"):
            if not _is_base64(text):
                one.error("base64", "this is not base64", "write text as `content`")
            file["base64"] = text
        else:
            file["content"] = one.text("content", may_be_empty=True)
        if mode := one.text("mode"):
            if not _MODE.fullmatch(mode):
                one.error("mode", f"{mode[:20]!r} are no rights", 'such as "0755"')
            file["mode"] = mode
        for key in ("uid", "gid"):
            if number := one.integer(key, 0, ID_MAX):
                _exclude(one, key, BUNDLE, URL)
                file[key] = number
        if modified := one.text(MODIFIED):
            if not TIME.fullmatch(modified):
                one.error(
                    MODIFIED, f"{modified[:30]!r} is no time", 'seconds since 1970, such as "1700000000.25"'
                )
            _exclude(one, MODIFIED, BUNDLE, URL, "secret")
            file[MODIFIED] = modified
        found.append(file)
    return found


def _exclude(one: Fields, chosen: str, *others: str) -> None:
    for key in others:
        if one.find(key) is not None:
            one.error(key, f"`{key}` and `{chosen}` exclude each other", "leave one of them out")


def is_web(text: str) -> bool:
    """Say whether a text is a web address, and not a path or a name."""
    return text.lower().startswith(("http://", "https://"))


def read_download(one: Fields, key: str, url: str) -> dict[str, Any]:
    """Return the address in the member `key` with the checksum beside it."""
    if not _WEB.fullmatch(url):
        one.error(key, f"{url[:80]!r} is no web address", "such as https://example.org/disk.qcow2")
    checksum = one.text(
        CHECKSUM, required="that of the file, as its publisher lists it: sha256:.. or sha512:.."
    )
    if checksum and not re.fullmatch(CHECKSUMS, checksum):
        one.error(CHECKSUM, f"{checksum[:80]!r} is no checksum", "sha256: and 64 digits, or sha512: and 128")
    return {URL: url, CHECKSUM: checksum}


def _bundle(one: Fields, digest: str) -> dict[str, Any]:
    if not is_digest(digest):
        one.error(BUNDLE, f"{digest[:80]!r} is no digest", "deploy a compose file with the folder beside it")
    _exclude(one, BUNDLE, "content", "base64", "mode", URL)
    return {BUNDLE: digest} | ({"read_only": False} if one.boolean("read_only") is False else {})


def _secret(one: Fields, name: str) -> dict[str, Any]:
    if not SECRET.fullmatch(name):
        one.error(
            "secret", f"{name[:80]!r} is no name of a secret", "such as DB_PASSWORD or lab/vision/DB_PASSWORD"
        )
    _exclude(one, "secret", "content", "base64", BUNDLE)
    return {"secret": name}


def _is_base64(text: str) -> bool:
    try:
        base64.b64decode(text, validate=True)
    except ValueError:
        return False
    return True


def read_hosts(execution: Fields) -> list[str]:
    """Return the `extra_hosts` as NAME:ADDRESS."""
    found = []
    for path, item in execution.rows("extra_hosts"):
        text = text_of(execution.context, item, path)
        name, _, address = text.replace("=", ":", 1).partition(":")
        if text and not (ALIAS.fullmatch(name) and _is_address(address)):
            execution.report.error(
                path, item.mark, f"{text[:60]!r} is not NAME:ADDRESS", "such as db:10.0.0.5"
            )
        found.append(f"{name}:{address}")
    return found


def _is_address(text: str) -> bool:
    if text == GATEWAY:
        return True
    try:
        ip_address(text.strip("[]"))
    except ValueError:
        return False
    return True
