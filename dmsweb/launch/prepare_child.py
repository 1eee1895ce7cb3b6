"""The first child process of a start. It loads the site's code; the site's other processes are its forks.

The first fork prepares the site: migrations, keys and administrator. For a worker node (DMS_JOIN_AS) it prepares only
the node's key and row. It ends then, and with it what migrations leave in memory.

The result goes to the supervisor through a pipe (DMS_RESULT_FD), one JSON object a line: progress, then done (with the
unlocked keys) or fault.
"""

from __future__ import annotations

import gc
import json
import os
import socket
import sys
from collections.abc import Callable
from typing import IO, Any

from capabilities.rules.refusal import Refusal
from dmsweb.launch.preparing import Prepared
from dmsweb.launch.processes.forking import serve


def main() -> int:
    """Load the code, have a fork prepare the site, and fork the other processes as the supervisor asks."""
    # Loading leaves no garbage, and the collector would run often meanwhile.
    gc.disable()
    supervisor = socket.socket(fileno=int(os.environ.pop("DMS_FORK_FD")))
    with os.fdopen(int(os.environ.pop("DMS_RESULT_FD")), "w", buffering=1) as report:
        _say(report, progress="loading")
        os.environ.setdefault("DJANGO_SETTINGS_MODULE", "dmsweb.settings")
        import django

        from dmsweb import celery  # noqa: F401 - every process of a site needs it

        django.setup()
        if not os.fork():
            supervisor.close()
            return _report(report)
    from node.status import counters

    serve(supervisor, begin=counters.reserve_metric_files)
    return 0


def _say(report: IO[str], **document: Any) -> None:
    report.write(json.dumps(document) + "\n")


def _report(report: IO[str]) -> int:
    """Prepare the site and say how that ended."""
    from dmsweb.accounts.password.hasher import in_this_process

    prepare = _join if "DMS_JOIN_AS" in os.environ else _prepare
    try:
        # Beside pages a hash gives way to everything else and is given up after a while. Here nobody else waits, and on
        # a busy machine it would never be done.
        with in_this_process():
            _say(report, done=prepare(lambda text: _say(report, progress=text)))
    except (Refusal, OSError, ValueError) as error:
        _say(report, fault=str(error), hint=getattr(error, "hint", ""))
        return 1
    return 0


def _prepare(progress: Callable[[str], None]) -> Prepared:
    from capabilities.key import custody
    from dmsweb.setup import hosts
    from dmsweb.setup.prepare import prepare
    from node.models import Peer

    prepared = prepare(progress)
    node = hosts.lead_begin()
    return Prepared(
        keys=custody.export_keys_for_children(),
        admin_password=prepared.admin_password,
        did=node.identity.did,
        peer_id=node.peer_id,
        node_id=str(node.pk),
        knows_sites=Peer.objects.exists(),
    )


def _join(progress: Callable[[str], None]) -> Prepared:
    from dmsweb.setup.worker_node import join_site

    return join_site(os.environ["DMS_JOIN_AS"], progress)


if __name__ == "__main__":
    sys.exit(main())
