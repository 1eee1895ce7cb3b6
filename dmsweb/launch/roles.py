"""The roles of a supervisor: the processes of a site, or the worker of a further node. Standard library only."""

from __future__ import annotations

import functools
import socket
from abc import ABC, abstractmethod
from dataclasses import dataclass
from pathlib import Path
from typing import ClassVar

from capabilities.config.numbers import NUMBERS
from capabilities.rules.product import DMS, ROOT
from dmsweb.env import env_text, tls_self
from dmsweb.home import Home
from dmsweb.launch import optional, shared
from dmsweb.launch.broker import broker_url
from dmsweb.launch.hosts import membership
from dmsweb.launch.hosts.election import Following, Leading
from dmsweb.launch.listen import site_url
from dmsweb.launch.preparing import Prepared
from dmsweb.launch.processes import recipes
from dmsweb.launch.processes.child import Recipe
from dmsweb.launch.report import StartFault
from node.hosts.rules.lease import TERM_VARIABLE
from node.peers.rules import hosting

OTHER_RELEASE_HINT = f"bring this checkout to the release of the site, then start it again: {DMS} worker"


@dataclass
class Role(ABC):
    """The processes that a supervisor runs together. `standing` is None in a site with one host."""

    listens: ClassVar[bool]
    home: Home
    bind: str
    port: int
    standing: Leading | Following | None = None
    # The reason why there is no libp2p network; empty if there is one.
    network_words: str = ""

    def environment(self) -> dict[str, str]:
        """Return the variables of the preparation and of all processes."""
        several = self.standing is not None or shared.names_several(self.home)
        failover = {"DMS_FAILOVER": env_text("DMS_FAILOVER", "1")} if several else {}
        return recipes.site_environment(self.home, self.bind, self.port) | failover

    def broker(self, environment: dict[str, str]) -> Recipe | None:
        """Return the Redis that starts beside the preparation, if there is one."""
        return None

    @abstractmethod
    def recipes(
        self, environment: dict[str, str], prepared: Prepared, listener: socket.socket | None
    ) -> list[Recipe]:
        """Return the processes that start after the preparation."""

    def needed_now(self) -> Recipe | None:
        """Return a further process that is needed by now. Raises StartFault if the role cannot go on."""
        return None

    @abstractmethod
    def url(self) -> str | None:
        """Return the address at which commands on this machine reach the site."""


@dataclass
class SiteRole(Role):
    """Redis, the web processes, the workers with beat, and the network worker."""

    listens = True
    # The network worker of a site that knows no other one yet, or lacks the packages.
    _network_later: Recipe | None = None

    def environment(self) -> dict[str, str]:
        term = {TERM_VARIABLE: str(self.standing.term)} if isinstance(self.standing, Leading) else {}
        return super().environment() | term

    def broker(self, environment: dict[str, str]) -> Recipe | None:
        return recipes.broker_recipe(self.home, environment)

    def recipes(
        self, environment: dict[str, str], prepared: Prepared, listener: socket.socket | None
    ) -> list[Recipe]:
        assert listener is not None
        node_id = prepared["node_id"]
        webs = [
            recipes.web_recipe(self.home, environment, listener, node_id, name)
            for name in recipes.names("web", NUMBERS.web_processes)
        ]
        worker = functools.partial(recipes.worker_recipe, self.home, environment, node_id)
        if hosting.is_p2p_enabled():
            self._network_later = worker(recipes.NETWORK, f"--queues={recipes.NETWORK}")
            if prepared["knows_sites"] or hosting.needs_p2p_host_at_start(self.bind):
                self.home.network_needed.touch()
            self._check_network_packages()
        else:
            self.network_words = f"off (DMS_P2P): {hosting.HTTPS_ONLY_TEXT}"
        network = self.needed_now()
        option = f"--exclude-queues={recipes.NETWORK}" if network else "--without-libp2p"
        workers = [
            worker(name, "--beat", option) for name in recipes.names("worker", NUMBERS.worker_processes)
        ]
        return [*webs, *workers, *([network] if network else [])]

    def _check_network_packages(self) -> None:
        """Note why libp2p is missing, or else tell the site's processes that they can ask for the network worker."""
        why = optional.missing(ROOT)
        self.network_words = f"{why}: {hosting.HTTPS_ONLY_TEXT}" if why else ""
        if not why and not self.home.network_needed.exists():
            self.home.network_later.touch()

    def needed_now(self) -> Recipe | None:
        if self._network_later is None:
            return None
        if self.network_words:
            self._check_network_packages()  # they may be installed while the site runs, as after the demo
        if self.network_words or not self.home.network_needed.exists():
            return None
        network, self._network_later = self._network_later, None
        return network

    def url(self) -> str:
        return site_url(self.bind, self.port, "https" if tls_self() else "http")


@dataclass
class WorkerRole(Role):
    """A single worker, without web server and broker. If the site changes to another release, the role ends."""

    listens = False
    name: str = ""

    def __post_init__(self) -> None:
        self._refused.unlink(missing_ok=True)

    @property
    def _refused(self) -> Path:
        """The file into which the worker writes why it ends."""
        return self.home.path("run", "refused")

    def environment(self) -> dict[str, str]:
        environment = {
            **super().environment(),
            **shared.missing(self.home),
            "DMS_JOIN_AS": self.name,
            "DMS_REFUSED_FILE": str(self._refused),
        }
        if isinstance(self.standing, Following) and self.standing.broker:
            known = environment.get("REDIS_URL") or env_text("REDIS_URL") or broker_url(self.home)
            moved = shared.at_address(known, self.standing.broker)
            environment |= {"REDIS_URL": moved, "REDIS_URL_FILE": ""}
        return environment

    def recipes(
        self, environment: dict[str, str], prepared: Prepared, listener: socket.socket | None
    ) -> list[Recipe]:
        if not membership.is_host(self.home):
            database, broker = (
                environment.get(name) or env_text(name) for name in ("DATABASE_URL", "REDIS_URL")
            )
            shared.keep(self.home, shared.Shared(database, broker, prepared["host_did"]))
        known = {**environment, "DMS_HOST_DID": prepared["host_did"]}
        return [recipes.worker_recipe(self.home, known, prepared["node_id"], "worker")]

    def needed_now(self) -> None:
        if self._refused.exists():
            raise StartFault(self._refused.read_text(), OTHER_RELEASE_HINT)

    def url(self) -> str | None:
        # A worker node has no token, so its commands cannot use the site.
        return (
            self.standing.url
            if isinstance(self.standing, Following) and membership.is_host(self.home)
            else None
        )
