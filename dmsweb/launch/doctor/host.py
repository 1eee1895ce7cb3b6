"""Checks of the machine itself: Python, Redis, disk, ports, memory, clock, proxy variables."""

import ctypes
import os
import platform
import shutil
import sys
import time
from datetime import UTC, datetime
from pathlib import Path

lazy import redis

from capabilities.config.numbers import NUMBERS
from capabilities.rules.product import DMS
from dmsweb.env import env_text
from dmsweb.home import Home
from dmsweb.launch.broker import locate_broker_program
from dmsweb.launch.check_result import TIMEOUT_S, CheckResult
from dmsweb.launch.doctor.containers import find_engine_data_folder
from dmsweb.launch.listen import LOOPBACK, open_listener
from dmsweb.launch.listen_settings import ListenOptions, choose_usable_settings, describe_lost_address
from dmsweb.launch.processes import members, table
from dmsweb.launch.report import StartupError
lazy from node.broker_pinning import build_pin_options

GIB = 1 << 30
COMFORTABLE_DISK_BYTES = 5 * GIB
COMFORTABLE_MEMORY_BYTES = 512 << 20
BUILT_AFTER = datetime(2026, 1, 1, tzinfo=UTC)
TIME_ERROR = 5


def check_python() -> CheckResult:
    """Check the version of Python."""
    version = platform.python_version()
    tested = sys.version_info[:2] == (3, 15)
    return CheckResult(
        "python",
        tested,
        f"Python {version}",
        "" if tested else "this version is not tested",
        "" if tested else "use Python 3.15",
    )


def check_broker() -> CheckResult:
    """Check for a Redis: an embedded one, or the one in REDIS_URL."""
    if os.environ.get("REDIS_URL") or os.environ.get("REDIS_URL_FILE"):
        return _check_external_broker()
    try:
        return CheckResult("redis", True, locate_broker_program(), needed=True)
    except StartupError as error:
        return CheckResult("redis", False, error.detail, "the site does not start", error.hint, needed=True)


def _check_external_broker() -> CheckResult:
    try:
        url = env_text("REDIS_URL")
        with redis.Redis.from_url(
            url, socket_connect_timeout=TIMEOUT_S, socket_timeout=TIMEOUT_S, **build_pin_options(url)
        ) as client:
            client.ping()
    except (redis.RedisError, ValueError, OSError) as error:
        hint = "correct REDIS_URL, or start that Redis; without REDIS_URL the site starts its own"
        cost = "the site's processes cannot notify each other, and logins are delayed"
        return CheckResult("redis", False, f"the Redis in REDIS_URL: {error}", cost, hint)
    return CheckResult("redis", True, "the Redis in REDIS_URL answers", needed=True)


def check_disk(home: Home) -> CheckResult:
    """Check the free space on the disk of the home, and on that of the container engine if it is another one."""
    place = home.root
    while not place.exists():
        place = place.parent
    if not place.is_dir() or not os.access(place, os.W_OK | os.X_OK):
        return CheckResult(
            "disk",
            False,
            f"{place} cannot be written" if place.is_dir() else f"{place} is a file, not a folder",
            "the site does not start",
            "correct its owner, or set DMS_HOME to a folder that you can write to",
            needed=True,
        )
    places = [place]
    if (root := find_engine_data_folder()) and root.stat().st_dev != place.stat().st_dev:
        places.append(root)
    free = [shutil.disk_usage(folder).free for folder in places]
    ok = min(free) >= COMFORTABLE_DISK_BYTES
    fullest = places[free.index(min(free))]
    help_ = "free some space, or set DMS_HOME to a larger disk"
    if fullest == root:
        help_ = f"free some space on the disk of {root}, or move the engine's data (data-root, or containerd's root)"
    return CheckResult(
        "disk",
        ok,
        ", ".join(
            f"{size / GIB:.1f} GiB free at {folder}" for folder, size in zip(places, free, strict=True)
        ),
        "" if ok else "there is little disk to onboard, and images may not fit",
        "" if ok else help_,
        needed=free[0] < NUMBERS.home_min_free_bytes,
    )


def check_port(home: Home) -> CheckResult:
    """Check whether the site's port is free."""
    site = table.read_json(home.path("run", "site.json"))
    if warning := describe_lost_address(home):
        return CheckResult(
            "ports", False, f"the site listens only on {LOOPBACK}", "other machines cannot open it", warning
        )
    if site and table.find_supervisor_pid(home):
        return CheckResult("ports", True, f"the site listens on {site.get('bind')} port {site.get('port')}")
    if urls := members.list_site_urls(home):
        return CheckResult("ports", True, f"the site listens at {' and '.join(urls)}")
    configured = os.environ.get("DMS_PORT", "")
    wanted = int(configured) if configured.isdecimal() else 0
    settings = choose_usable_settings(home, ListenOptions(port=wanted or None))
    try:
        open_listener(settings.bind, settings.port).close()
    except StartupError as error:
        return CheckResult(
            "ports",
            False,
            error.detail,
            "the site does not start there",
            f"{DMS} up --port 0 chooses a free one",
        )
    return CheckResult("ports", True, f"port {settings.port} is free")


def check_memory() -> CheckResult:
    """Check the free memory for the site's processes."""
    meminfo = {}
    for line in Path("/proc/meminfo").read_text().splitlines():
        name, _, rest = line.partition(":")
        meminfo[name] = int(rest.split()[0]) * 1024
    free = meminfo.get("MemAvailable", 0)
    ok = free >= COMFORTABLE_MEMORY_BYTES
    return CheckResult(
        "memory",
        ok,
        f"{free / GIB:.1f} of {meminfo.get('MemTotal', 0) / GIB:.1f} GiB available",
        "" if ok else "the site needs about 400 MB for itself",
        "" if ok else "stop other programs, or add memory",
    )


def check_priority(home: Home) -> CheckResult:
    """Say in what the site comes before its workloads. Only a service of systemd may set its own weights."""
    memory = "workloads end first when memory runs out"
    if not Path("/sys/fs/cgroup/cgroup.controllers").exists():
        return CheckResult(
            "priority", True, f"{memory}; no weights for processor and disk with version 1 control groups"
        )
    if not home.is_service_home:
        return CheckResult(
            "priority", True, f"{memory}; only `{DMS} site install` may set weights for processor and disk"
        )
    return CheckResult("priority", True, f"{memory}; the site and the engine get processor and disk first")


def check_clock() -> CheckResult:
    """Check the clock, because sites refuse messages that are older than half a minute."""
    now = datetime.now(UTC)
    text = now.strftime("%Y-%m-%d %H:%M:%S UTC")
    cost = "other machines refuse messages when clocks differ by more than 30 s"
    if now < BUILT_AFTER:
        return CheckResult("clock", False, text, cost, "set the clock, e.g. with chrony or systemd-timesyncd")
    try:
        clock_state = ctypes.CDLL(None).adjtimex(ctypes.create_string_buffer(512))
    except OSError, AttributeError:
        clock_state = -1
    if clock_state == TIME_ERROR:
        return CheckResult(
            "clock",
            False,
            f"{text}, not synchronized by NTP",
            cost,
            "install chrony, or ignore this in a virtual machine",
        )
    return CheckResult("clock", True, f"{text}, zone {time.tzname[0]}")


def check_proxy() -> CheckResult:
    """Check for proxy variables that would send calls to this machine through a proxy."""
    names = ("HTTP_PROXY", "HTTPS_PROXY", "ALL_PROXY")
    used = [name for name in names if os.environ.get(name) or os.environ.get(name.lower())]
    if not used:
        return CheckResult("proxy", True, "no proxy")
    exempt = (os.environ.get("NO_PROXY") or os.environ.get("no_proxy") or "").replace(" ", "").split(",")
    if "*" in exempt or {"localhost", "127.0.0.1"} <= set(exempt):
        return CheckResult("proxy", True, f"{', '.join(used)}; this machine is exempt")
    return CheckResult(
        "proxy",
        False,
        f"{', '.join(used)} set and NO_PROXY does not name this machine",
        "calls to the local site may go to the proxy",
        "export NO_PROXY=localhost,127.0.0.1",
    )
