"""Checks that this machine can run a test-bed."""

import os
import shutil
from pathlib import Path

from capabilities.rules.product import DMS
from capabilities.rules.refusal import Reason, Refusal
from dmsweb.testbed import cluster, database, engine
from dmsweb.testbed.shell import PATH

PROGRAMS = {"ip": "iproute2", "nsenter": "util-linux", "unshare": "util-linux"}


def require_prerequisites(
    *, engines: bool, workers: bool = False, nats: bool = False, hosts: bool = False
) -> None:
    """Raise Refusal with everything that is missing."""
    reasons = [*_list_missing(engines, nats), *(_list_missing_for_workers() if workers or hosts else ())]
    reasons += _list_missing_for_hosts() if hosts else ()
    if reasons:
        raise Refusal(
            "testbed_needs",
            "a test-bed cannot run here: " + "; ".join(reason.message for reason in reasons),
            hint=reasons[0].hint,
            reasons=tuple(reasons),
            status=409,
        )


def _list_missing(engines: bool, nats: bool) -> list[Reason]:
    reasons = []
    if os.getuid() != 0:
        reasons.append(
            Reason("root", "network namespaces need root", hint=f"run it as root: sudo {DMS} testbed up ..")
        )
    for name, package in PROGRAMS.items():
        if not shutil.which(name, path=PATH):
            reasons.append(Reason(name, f"{name} is not installed", hint=f"apt-get install {package}"))
    if not Path("/dev/net/tun").exists():
        reasons.append(
            Reason(
                "tun", "/dev/net/tun is missing", hint="modprobe tun; a container needs --device /dev/net/tun"
            )
        )
    if engines and not engine.find_dockerd():
        hint = "apt-get install docker.io iptables, or --no-docker for sites without containers"
        reasons.append(Reason("dockerd", "dockerd is not installed", hint=hint))
    elif (engines or nats) and not shutil.which("iptables", path=PATH):
        reasons.append(Reason("iptables", "iptables is not installed", hint="apt-get install iptables"))
    return reasons


def _list_missing_for_workers() -> list[Reason]:
    reasons = []
    if database.find_program_folder() is None:
        reasons.append(Reason("postgres", "PostgreSQL is not installed", hint="apt-get install postgresql"))
    if not shutil.which("setpriv", path=PATH):
        reasons.append(Reason("setpriv", "setpriv is not installed", hint="apt-get install util-linux"))
    return reasons


def _list_missing_for_hosts() -> list[Reason]:
    hint = "apt-get install patroni python3-etcd etcd-server openssl"
    names = (name for name in ("patroni", "etcd", "openssl") if not shutil.which(name, path=PATH))
    reasons = [Reason(name, f"{name} is not installed", hint=hint) for name in names]
    if not cluster.FILES.is_dir():
        reasons.append(Reason("deploy", f"{cluster.FILES} is missing", hint="run it in a checkout"))
    return reasons
