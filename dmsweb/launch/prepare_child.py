"""The first child process of a start. It loads the site's code; the site's other processes are its forks.

The first fork prepares the site: migrations, keys and administrator. For a worker node (DMS_JOIN_AS) it prepares only
the node's key and row. It ends then, and with it what migrations leave in memory.

The result goes to the supervisor through a pipe (DMS_RESULT_FD), one JSON object a line: progress, then done (with the
unlocked keys), fault, or again (it has changed settings that this process has loaded already).
"""

import gc
import json
import os
import socket
import sys
import traceback
from collections.abc import Callable
from typing import IO, Any

lazy from django.db import connection

from capabilities.config.garbage_collection import GC_THRESHOLDS
from capabilities.rules.refusal import Refusal
from dmsweb.launch.preparation import PreparationResult
from dmsweb.launch.processes.forking import serve_fork_requests
from dmsweb.launch.report import RoleEndedError
lazy from capabilities.key import custody
lazy from dmsweb.accounts.password.hasher import hash_in_this_process
lazy from dmsweb.setup import hosts
lazy from dmsweb.setup.prepare import prepare
lazy from dmsweb.setup.worker_node import join_site
lazy from node.peers.services.network import has_libp2p_only_peer
lazy from node.status import counters


def main() -> int:
    """Load the code, have a fork prepare the site, and fork the other processes as the supervisor asks."""
    # Loading leaves no garbage, and the collector would run often meanwhile.
    gc.disable()
    supervisor = socket.socket(fileno=int(os.environ.pop("DMS_FORK_FD")))
    with os.fdopen(int(os.environ.pop("DMS_RESULT_FD")), "w", buffering=1) as report:
        _send_report(report, progress="loading")
        os.environ.setdefault("DJANGO_SETTINGS_MODULE", "dmsweb.settings")
        import django

        from dmsweb import celery  # noqa: F401 - every process of a site needs it

        try:
            django.setup()
        except Exception:  # noqa: BLE001 - the log gets it
            # The supervisor stops this process once the report is closed, which would cut the traceback off.
            traceback.print_exc()
            return 1
        if not os.fork():
            supervisor.close()
            return _prepare_and_report(report)
    serve_fork_requests(supervisor, after_fork=counters.reserve_metric_files)
    return 0


def _send_report(report: IO[str], **document: Any) -> None:
    report.write(json.dumps(document) + "\n")


def _prepare_and_report(report: IO[str]) -> int:
    """Prepare the site and say how that ended."""
    prepare = _join if "DMS_JOIN_AS" in os.environ else _prepare
    # Each migration leaves a copy of the models behind, which only the collector frees.
    gc.freeze()
    gc.set_threshold(*GC_THRESHOLDS)
    gc.enable()
    try:
        # Beside pages a hash gives way to everything else and is given up after a while. Here nobody else waits, and on
        # a busy machine it would never be done.
        with hash_in_this_process():
            _send_report(report, done=prepare(lambda text: _send_report(report, progress=text)))
    except RoleEndedError:
        _send_report(report, again=True)
    except (Refusal, OSError, ValueError) as error:
        _send_report(report, fault=str(error), hint=getattr(error, "hint", ""))
        return 1
    return 0


def _prepare(progress: Callable[[str], None]) -> PreparationResult:
    prepared = prepare(progress)
    node = hosts.start_leading()
    return PreparationResult(
        keys=custody.export_keys_for_children(),
        admin_password=prepared.admin_password,
        did=node.identity.did,
        peer_id=node.peer_id,
        node_id=str(node.pk),
        has_libp2p_only_peer=has_libp2p_only_peer(),
        uses_sqlite=connection.vendor == "sqlite",
    )


def _join(progress: Callable[[str], None]) -> PreparationResult:
    return join_site(os.environ["DMS_JOIN_AS"], progress)


if __name__ == "__main__":
    sys.exit(main())
