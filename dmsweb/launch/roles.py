"""The roles of a supervisor: the processes of a site, or the worker of a further node. Standard library only."""

import functools
import socket
from abc import ABC, abstractmethod
from dataclasses import dataclass, field
from pathlib import Path
from typing import ClassVar

from capabilities.config.numbers import NUMBERS
from capabilities.rules.product import DMS
from dmsweb.env import env_text, is_tls_self_signed
from dmsweb.home import Home
from dmsweb.launch import p2p_packages, pins, site_addresses
from dmsweb.launch.broker import build_shared_broker_url
from dmsweb.launch.hosts import membership
from dmsweb.launch.hosts.election import FollowerStatus, LeaderStatus
from dmsweb.launch.listen import build_local_site_url
from dmsweb.launch.preparation import PreparationResult
from dmsweb.launch.processes import recipes
from dmsweb.launch.processes.child import ProcessRecipe
from dmsweb.launch.report import StartupError
from node.hosts.rules import TERM_VARIABLE
from node.peers.rules import hosting

OTHER_RELEASE_HINT = (
    f"bring this checkout to the release of the site, then start it again: {DMS} machines worker"
)


@dataclass
class SupervisorRole(ABC):
    """The processes that a supervisor runs together. `standing` is None in a site with one host."""

    listens: ClassVar[bool]
    home: Home
    bind: str
    port: int
    standing: LeaderStatus | FollowerStatus | None = None
    # The reason why the site lacks a libp2p host that it needs; otherwise empty.
    network_words: str = ""

    def build_environment(self) -> dict[str, str]:
        """Return the variables of the preparation and of all processes."""
        several = self.standing is not None or site_addresses.has_several_database_hosts(self.home)
        failover = {"DMS_FAILOVER": env_text("DMS_FAILOVER", "1")} if several else {}
        return recipes.build_site_environment(self.home, self.bind, self.port) | failover

    def build_broker_recipe(self, environment: dict[str, str]) -> ProcessRecipe | None:
        """Return the Redis that starts beside the preparation, if there is one."""
        return None

    @abstractmethod
    def build_recipes(
        self, environment: dict[str, str], prepared: PreparationResult, listener: socket.socket | None
    ) -> list[ProcessRecipe]:
        """Return the processes that start after the preparation."""

    def take_deferred_recipe(self) -> ProcessRecipe | None:
        """Return a further process that is needed by now. Raises StartupError if the role cannot go on."""
        return None

    @abstractmethod
    def get_site_url(self) -> str | None:
        """Return the address at which commands on this machine reach the site."""


@dataclass
class SiteRole(SupervisorRole):
    """Redis, the web processes, the workers with beat, and a network worker if the site needs libp2p."""

    listens = True
    # The worker that hosts libp2p, until the site needs it and has its packages.
    _network_later: ProcessRecipe | None = None
    _has_broker_tls: bool = False
    _p2p_installer: p2p_packages.BackgroundInstaller = field(default_factory=p2p_packages.BackgroundInstaller)

    def build_environment(self) -> dict[str, str]:
        term = {TERM_VARIABLE: str(self.standing.term)} if isinstance(self.standing, LeaderStatus) else {}
        return super().build_environment() | term

    def build_broker_recipe(self, environment: dict[str, str]) -> ProcessRecipe | None:
        return recipes.build_broker_recipe(self.home, environment)

    def build_recipes(
        self, environment: dict[str, str], prepared: PreparationResult, listener: socket.socket | None
    ) -> list[ProcessRecipe]:
        assert listener is not None
        node_id = prepared["node_id"]
        webs = [
            recipes.build_web_recipe(self.home, environment, listener, node_id, name)
            for name in recipes.list_process_names("web", NUMBERS.web_processes)
        ]
        worker = functools.partial(recipes.build_worker_recipe, self.home, environment, node_id)
        if hosting.is_p2p_allowed():
            self._network_later = worker(recipes.NETWORK, f"--queues={recipes.NETWORK}")
            self.home.p2p_on_demand_file.touch()
            if hosting.is_p2p_configured() or prepared["has_libp2p_only_peer"]:
                self.home.p2p_needed_file.touch()
        network = self._take_network_recipe()
        option = f"--exclude-queues={recipes.NETWORK}" if network else "--without-libp2p"
        # A thread saves the memory of a process. But beside busy threads it could not serve many machines in time.
        beat = "--beat-thread" if prepared.get("uses_sqlite") else "--beat"
        workers = [
            worker(name, beat, option)
            for name in recipes.list_process_names("worker", NUMBERS.worker_processes)
        ]
        return [*webs, *workers, *([network] if network else [])]

    def take_deferred_recipe(self) -> ProcessRecipe | None:
        if not self._has_broker_tls and (recipe := recipes.build_broker_tls_recipe(self.home)):
            self._has_broker_tls = True
            return recipe
        return self._take_network_recipe()

    def _take_network_recipe(self) -> ProcessRecipe | None:
        if self._network_later is None or not self.home.p2p_needed_file.exists():
            return None
        if reason := self._p2p_installer.poll():
            self.network_words = f"{reason}: {hosting.WITHOUT_LIBP2P_TEXT}"
            return None
        self.network_words = ""
        network, self._network_later = self._network_later, None
        return network

    def get_site_url(self) -> str:
        return build_local_site_url(self.bind, self.port, "https" if is_tls_self_signed() else "http")


@dataclass
class WorkerRole(SupervisorRole):
    """A single worker, without web server and broker. If the site changes to another release, the role ends."""

    listens = False
    name: str = ""

    def __post_init__(self) -> None:
        self._refusal_file.unlink(missing_ok=True)

    @property
    def _refusal_file(self) -> Path:
        """The file into which the worker writes why it ends."""
        return self.home.path("run", "refused")

    def build_environment(self) -> dict[str, str]:
        environment = {
            **super().build_environment(),
            **site_addresses.load_unset_variables(self.home),
            "DMS_JOIN_AS": self.name,
            "DMS_REFUSED_FILE": str(self._refusal_file),
        }
        database_url, redis_url = (
            environment.get(name) or env_text(name) for name in ("DATABASE_URL", "REDIS_URL")
        )
        if isinstance(self.standing, FollowerStatus) and (server := self.standing.broker):
            if redis_url:
                redis_url = site_addresses.replace_broker_address(redis_url, server)
            else:
                redis_url = build_shared_broker_url(self.home, server)
        for name, url in (
            ("DATABASE_URL", pins.pin_database_url(self.home, database_url)),
            ("REDIS_URL", pins.pin_broker_url(self.home, redis_url)),
        ):
            if url != env_text(name):
                environment |= {name: url, f"{name}_FILE": ""}
        return environment

    def build_recipes(
        self, environment: dict[str, str], prepared: PreparationResult, listener: socket.socket | None
    ) -> list[ProcessRecipe]:
        if not membership.is_host(self.home):
            database, broker = (
                environment.get(name) or env_text(name) for name in ("DATABASE_URL", "REDIS_URL")
            )
            site_addresses.save_addresses(
                self.home, site_addresses.SharedAddresses(database, broker, prepared["host_did"])
            )
        worker_environment = {**environment, "DMS_HOST_DID": prepared["host_did"]}
        return [recipes.build_worker_recipe(self.home, worker_environment, prepared["node_id"], "worker")]

    def take_deferred_recipe(self) -> None:
        if self._refusal_file.exists():
            raise StartupError(self._refusal_file.read_text(), OTHER_RELEASE_HINT)

    def get_site_url(self) -> str | None:
        # A worker node has no token, so its commands cannot use the site.
        return (
            self.standing.url
            if isinstance(self.standing, FollowerStatus) and membership.is_host(self.home)
            else None
        )
