"""A process of the product: its own values for everything that the product keeps in modules."""

import os
from collections.abc import Mapping
from dataclasses import dataclass
from functools import cache
from types import SimpleNamespace
from typing import Any

from celery import current_app
from django.conf import settings
from django.core.cache import caches
from django.core.cache.backends.base import BaseCache
from django.db import connections

from capabilities import selectors as capability_selectors
from capabilities.config.numbers import NUMBERS
from capabilities.key import custody
from capabilities.key.rules.keys import PrivateKey
from deployments.worker_interfaces import WORKER_INTERFACES
from dmsweb.home import Home
from node import selectors as node_selectors
from node import wake
from node.actors import actor, dispatch, nonces
from node.outside import OUTSIDE, HardwareProbe, Transport
from node.pages import live
from node.peers import exclusions
from node.peers.services import hello
from node.storage import selectors as storage_selectors
from node.workers import claims
from node.workers.stopping import STOPPING
from tests.support.simulation.database import Database
from tests.support.simulation.scheduler import Process, Scheduler
from workers.executors import registry
from workers.executors.base import Executor
from workers.runner import disk_limits, start_actions, stop_actions, sync
from workers.runner.health.runner import HEALTH_WAKEUP
from workers.runtime.fencing import FENCE, Fence
from workers.runtime.pool import POOL, LanePool
from workers.tasks import monitor, stats
from workers.uploads import cleanup
from workers.volumes.services import VOLUME_METER

# An object, the name of its attribute, and a value for it.
type Variable = tuple[object, str, object]


@dataclass(frozen=True, kw_only=True)
class Surroundings:
    """Everything outside a process that the product reaches."""

    home: Home
    key: PrivateKey
    environment: Mapping[str, str]
    database: Database
    cache: BaseCache
    send_task: Any
    transport: Transport
    probe: HardwareProbe
    executors: Mapping[str, Executor]


class ProductProcess(Process):
    """While one of its threads runs, the product's variables have the values of this process."""

    def __init__(self, name: str, surroundings: Surroundings) -> None:
        super().__init__(name)
        self._surroundings = surroundings
        self._variables = [*_list_connections(surroundings), *_list_memory()]
        self._environment: dict[str, str | None] = {}
        memory = {owner: value for owner, _, value in self._variables if owner in (claims, sync)}
        self._claim_files, self._runners = memory[claims], memory[sync]

    def enter(self) -> None:
        self._swap_variables()
        self._environment = {name: os.environ.get(name) for name in self._surroundings.environment}
        os.environ.update(self._surroundings.environment)

    def leave(self) -> None:
        self._swap_variables()
        for name, value in self._environment.items():
            if value is None:
                os.environ.pop(name, None)
            else:
                os.environ[name] = value

    def check_wait(self) -> None:
        # All threads of a site share one connection.
        assert not self._surroundings.database.is_in_transaction, "a thread waits inside a transaction"

    def kill(self, scheduler: Scheduler) -> None:
        """End the process, and unlock the files that show that it lives, as the kernel would."""
        scheduler.kill(self)
        for _, file in self._claim_files.values():
            file.close()
        scheduler.call_later(0, self._close_actions)

    def _close_actions(self) -> None:
        """Close the runner's suspended generators, which the garbage collector would do in the wrong context."""
        for runner in self._runners.values():
            for action in runner._actions:
                action._context.run(action._steps.close)

    def _swap_variables(self) -> None:
        previous = [(owner, name, getattr(owner, name)) for owner, name, _ in self._variables]
        for owner, name, value in self._variables:
            setattr(owner, name, value)
        self._variables = previous


def _list_connections(surroundings: Surroundings) -> list[Variable]:
    """Return the variables through which the product reaches the outside."""
    factories = {name: lambda did, name=name: surroundings.executors[name] for name in surroundings.executors}
    no_pages = SimpleNamespace(announce=lambda groups: None, flush=lambda timeout_s: True)
    return [
        (settings, "DMS_HOME", surroundings.home),
        (connections, "_connections", surroundings.database.connections),
        (caches, "_connections", SimpleNamespace(default=surroundings.cache)),
        (current_app._get_current_object(), "send_task", surroundings.send_task),
        (custody, "_unlocked_keys", {custody.KEY_NAME: surroundings.key}),
        (OUTSIDE, "transports", {"local": OUTSIDE.transports["local"], "https": surroundings.transport}),
        (OUTSIDE, "probe", surroundings.probe),
        (OUTSIDE, "site_ports", dict),
        (OUTSIDE, "leader_follow", lambda: None),
        (registry, "EXECUTOR_FACTORIES", factories),
        # No registry knows a tag, and no engine has an image.
        (WORKER_INTERFACES, "digest", lambda *_, **__: ""),
        (WORKER_INTERFACES, "image_id", lambda *_, **__: ""),
        (live, "_publishers", {os.getpid(): no_pages}),
    ]


def _list_memory() -> list[Variable]:
    """Return what the product remembers in a process, as it is at the start."""
    fence = Fence(FENCE._file, registry.get_executors)
    limiter = type(dispatch.LIMITER)(dispatch.LIMITER._limits)
    return [
        (actor, "_actors", []),
        (capability_selectors, "_cached", {}),
        (capability_selectors, "_parsed", {}),
        (claims, "_own", {}),
        (cleanup, "_due", 0.0),
        (exclusions, "_blocked_cache", []),
        (disk_limits, "_postponed_nodes", set()),
        (stop_actions, "_next_try_at", {}),
        (hello, "_synced_dids", set()),
        (monitor, "GPU_WATCH", type(monitor.GPU_WATCH)()),
        (node_selectors, "_IDS", {}),
        (nonces, "_next_purge", {}),
        (registry, "_executors_by_process", {}),
        (start_actions, "_failed_tries", {}),
        (stats, "get_external_watch", cache(stats.get_external_watch.__wrapped__)),
        (stats, "get_sampler", cache(stats.get_sampler.__wrapped__)),
        (stats, "get_sleep_lock", cache(stats.get_sleep_lock.__wrapped__)),
        (storage_selectors, "_had_none", False),
        (sync, "_runners", {}),
        (wake, "_silent_until", 0.0),
        # Other modules import these objects by name, so only their content can change.
        (dispatch.LIMITER, "__dict__", vars(limiter)),
        (FENCE, "__dict__", vars(fence)),
        (HEALTH_WAKEUP, "__dict__", vars(type(HEALTH_WAKEUP)())),
        (POOL, "__dict__", vars(LanePool(NUMBERS.worker_threads))),
        (STOPPING, "__dict__", vars(type(STOPPING)())),
        (VOLUME_METER, "__dict__", vars(type(VOLUME_METER)())),
    ]
