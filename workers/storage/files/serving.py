"""Gives chunks of files to a worker node of this site. This host node gets them from the other site if need be."""

from __future__ import annotations

import json
import threading
from contextlib import suppress
from functools import partial

from django.conf import settings

from capabilities.rules.refusal import Refusal
from deployments.models import Allocation
from node.selectors import local_node
from workers.remote.nodes.pipes import RENEW_S, Broken, Heartbeat, Pipe
from workers.storage.files.fetching import obtain, source_of
from workers.storage.files.store import Store

# While one thread fetches a bundle from another site, others that need it wait.
FETCHES = threading.Lock()


def serve(name: str, allocation_id: str, digest: str, chunks: list[str]) -> None:
    """Write the chunks to the pipe, while the other node is there."""
    pipe, wanted, alive = Pipe(f"{name}:out"), Heartbeat(f"{name}:wanted"), Heartbeat(f"{name}:alive")
    done = threading.Event()

    def beat() -> None:
        while not done.is_set():
            alive.give()
            done.wait(RENEW_S)

    threading.Thread(target=beat, name="pipe-alive", daemon=True).start()
    try:
        with suppress(Broken):
            try:
                _serve(pipe, wanted, allocation_id, digest, chunks)
                pipe.put("e", wanted=wanted.there)
            except Refusal as refusal:
                said = {
                    "code": refusal.code,
                    "detail": refusal.detail,
                    "status": refusal.status,
                    "hint": refusal.hint,
                }
                pipe.put("r", json.dumps(said).encode(), wanted=wanted.there)
    finally:
        done.set()
        alive.end()


def _serve(pipe: Pipe, wanted: Heartbeat, allocation_id: str, digest: str, chunks: list[str]) -> None:
    allocation = Allocation.objects.select_related("deployment", "owner").get(pk=allocation_id)
    store = Store.having(settings.DMS_HOME.root, allocation.keeper, digest, local_node().identity.did)
    source = source_of(allocation)
    for chunk in chunks:
        read = partial(store.read, chunk)
        if source is None:
            data = read()
        else:
            with FETCHES:
                data = obtain(store, digest, source, read, stopped=lambda: not wanted.there())
        pipe.put("d", data, wanted=wanted.there)
