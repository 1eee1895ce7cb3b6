"""A web process, a worker or beat becomes a process of its site. Under `./dms up`, the supervisor has seen to that."""

from __future__ import annotations

import os
from pathlib import Path

from django.conf import settings
from django.db import connections

from capabilities.rules.refusal import Refusal
from dmsweb.database import schema
from dmsweb.launch.keeper import broker_ensure
from dmsweb.launch.processes import members, table
from dmsweb.launch.report import StartFault
from dmsweb.setup import hosts
from dmsweb.setup.completeness import refuse_incomplete
from node.models import Node


def site_enter(name: str) -> Path | None:
    """Let `./dms` know this process, and find or start Redis; return the process' record. Raises Refusal."""
    if members.supervised():
        return None
    hosts.unelected_refuse()
    # Files for workloads get their mode explicitly.
    os.umask(0o077)
    home = settings.DMS_HOME
    record = members.enter(home, name, schema.fingerprint())
    try:
        broker_ensure(home, record)
    except StartFault as fault:
        raise Refusal("no_broker", fault.detail, status=503, hint=fault.hint) from None
    return record


def identity_note(node: Node) -> None:
    """Tell `./dms status`, which opens no database, whose home this is. A restored home does not know it."""
    path = settings.DMS_HOME.path("run", "last.json")
    last = table.read_json(path)
    if (noted := last | {"did": node.identity.did, "peer_id": node.peer_id}) != last:
        table.write_json(path, noted)


def beat_enter() -> None:
    """Enter as beat. Raises SystemExit with the reason if it cannot work."""
    # The worker that runs a beat of its own has entered for both.
    if os.environ.setdefault("DMS_PROCESS", "beat") != "beat" or members.supervised():
        return
    try:
        refuse_incomplete()
        site_enter("beat")
    except Refusal as refusal:
        raise SystemExit(refusal.detail_with_hint) from None
    finally:
        connections.close_all()
