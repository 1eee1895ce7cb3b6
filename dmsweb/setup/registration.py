"""A web process, a worker or beat becomes a process of its site. Under `./dms up`, the supervisor has seen to that."""

import os
from pathlib import Path

from django.conf import settings
from django.db import connections

from capabilities.rules.refusal import Refusal
from dmsweb.database import schema
from dmsweb.launch.keeper import ensure_broker
from dmsweb.launch.processes import members, table
from dmsweb.launch.report import StartupError
from dmsweb.setup import hosts
from dmsweb.setup.completeness import require_complete_site
from node.models import Node


def register_site_process(name: str) -> Path | None:
    """Let `./dms` know this process, and find or start Redis; return the process' record. Raises Refusal."""
    if members.is_supervised():
        return None
    hosts.forbid_unsupervised_host()
    # Files for workloads get their mode explicitly.
    os.umask(0o077)
    home = settings.DMS_HOME
    record = members.register_process(home, name, schema.hash_migration_files())
    try:
        ensure_broker(home, record)
    except StartupError as error:
        raise Refusal("no_broker", error.detail, status=503, hint=error.hint) from None
    return record


def record_home_identity(node: Node) -> None:
    """Tell `./dms site status`, which opens no database, whose home this is. A restored home does not know it."""
    path = settings.DMS_HOME.path("run", "last.json")
    last = table.read_json(path)
    if (updated := last | {"did": node.identity.did, "peer_id": node.peer_id}) != last:
        table.write_json(path, updated)


def register_beat_process() -> None:
    """Enter as beat. Raises SystemExit with the reason if it cannot work."""
    # The worker that runs a beat of its own has entered for both.
    if os.environ.setdefault("DMS_PROCESS", "beat") != "beat" or members.is_supervised():
        return
    try:
        require_complete_site()
        register_site_process("beat")
    except Refusal as refusal:
        raise SystemExit(refusal.detail_with_hint) from None
    finally:
        connections.close_all()
