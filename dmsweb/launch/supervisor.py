"""The supervisor of one site: `python -m dmsweb.launch.supervisor --port 8765 --bind 127.0.0.1`.

1. Take the lock, check the home, kill processes left by an earlier supervisor, and open the listening socket.
2. Start Redis and the preparation (migrations, keys, administrator) together. The latter returns the unlocked keys.
3. Start the web processes and the workers. Each gets the keys through a pipe, not by environment, argument or disk.
4. The site is ready when /readyz answers 200 and each of them has written its file.
5. Start the network worker as soon as the site knows another one, or at once if a setting asks for it or other machines
   can reach the site. Let other machines reach Redis as soon as a worker node is invited.
6. Until SIGTERM, SIGINT or SIGHUP, restart processes that end, and maintain the process table and the logs.
7. At the end, send SIGTERM to all processes but Redis, SIGKILL after a grace period, and stop Redis last.

In a site with several hosts, the elector says whether steps 2 to 6 are those of the leader or of a worker node. When
that changes, or the lease is over, the supervisor kills the processes and begins again. So no process changes its role.

The supervisor has one thread and uses only the standard library. It waits in select() and needs almost no CPU.
"""

import argparse
import contextlib
import os
import select
import shutil
import signal
import socket
import sys
import time
from dataclasses import dataclass, replace
from typing import IO, Any

from capabilities.config.numbers import NUMBERS
from capabilities.rules.product import DMS
from capabilities.rules.version import get_release_version
from dmsweb.env import is_tls_self_signed
from dmsweb.home import Home
from dmsweb.launch import site_addresses
from dmsweb.launch.broker import is_broker_responding
from dmsweb.launch.hosts import membership
from dmsweb.launch.hosts.election import Election, FollowerStatus, LeaderStatus
from dmsweb.launch.keeper import acquire_broker_lock
from dmsweb.launch.listen import LOOPBACK, open_listener, resolve_wildcard_address
from dmsweb.launch.preparation import PreparationProcess
from dmsweb.launch.processes import recipes, table
from dmsweb.launch.processes.child import SupervisedProcess, set_parent_death_signal
from dmsweb.launch.processes.forking import ForkServerClient
from dmsweb.launch.processes.logs import read_last_log_line, rotate_log
from dmsweb.launch.processes.readiness import ActivitySampler, ReadinessProbe
from dmsweb.launch.report import RoleEndedError, StartupError, StartupReporter
from dmsweb.launch.roles import SiteRole, SupervisorRole, WorkerRole

TICK_STARTING_S = 0.05
TICK_S = 1.0
ROTATE_EVERY_S = 30.0
# The time that web processes get to finish their answers before a change of the role.
DRAIN_S = 2.0
# A failover may interrupt the start of a role. After so many failed starts in a row, the supervisor ends.
FAILED_STARTS_MAX = 3


@dataclass(frozen=True, slots=True)
class SupervisorOptions:
    """The options of a supervisor. With `joins`, it is that of a worker node, which is called `name`."""

    bind: str = LOOPBACK
    port: int = 0
    joins: bool = False
    name: str = ""


class Supervisor:
    """The supervisor of a machine, as the module describes it."""

    def __init__(self, home: Home, options: SupervisorOptions, report: StartupReporter) -> None:
        self.home, self.asked, self.report = home, options, report
        self.children: list[SupervisedProcess] = []
        self.keys: dict[str, str] = {}
        self.identity: dict[str, str] = {}
        self.stopping = False
        self.ready = False
        self._role: SupervisorRole | None = None
        self._election: Election | None = None
        self._fence: SupervisedProcess | None = None
        self._listener: socket.socket | None = None
        self._lock: IO[str] | None = None
        self._broker_lock: IO[str] | None = None
        self._preparation: PreparationProcess | None = None
        self._wake_reader, self._wake_writer = socket.socketpair()
        self._rotated_at = 0.0
        self._activity = ActivitySampler()
        self._probe: ReadinessProbe | None = None
        # None until the first role is ready.
        self._failed_starts: int | None = None

    def run(self) -> int:
        """Run the site until a signal stops it; return the exit code."""
        try:
            self._claim_home()
            while role := self._wait_for_role():
                self._serve(role)
        except StartupError as error:
            self.report.send(fault=error.detail, hint=error.hint)
            _log(f"{error.detail}: {error.hint}" if error.hint else error.detail)
            return 1
        finally:
            self._stop()
        return 0

    def _claim_home(self) -> None:
        # This applies to all files of the site's processes. Files for workloads get their mode explicitly.
        os.umask(0o077)
        try:
            self.home.create()
            self.home.restrict_permissions()
        except OSError as error:
            raise StartupError(
                f"the home {self.home.root} cannot be written ({error.filename}: {error.strerror or error})",
                "choose another with DMS_HOME",
            ) from None
        self._lock = table.take_lock(self.home)
        if self._lock is None:
            raise StartupError(
                f"the site in {self.home.root} is already running", f"{DMS} site down stops it"
            )
        self._broker_lock = acquire_broker_lock(self.home)
        free = shutil.disk_usage(self.home.root).free
        if free < NUMBERS.home_min_free_bytes:
            raise StartupError(
                f"only {free >> 20} MiB are free on the disk of {self.home.root}",
                f"free at least {NUMBERS.home_min_free_bytes >> 20} MiB or choose another DMS_HOME",
            )
        table.kill_leftover_processes(self.home)
        self.home.absent_until_file.unlink(missing_ok=True)
        self._catch_signals()

    def _catch_signals(self) -> None:
        for end in (self._wake_reader, self._wake_writer):
            end.setblocking(False)
        signal.set_wakeup_fd(self._wake_writer.fileno(), warn_on_full_buffer=False)
        for number in (signal.SIGTERM, signal.SIGINT, signal.SIGHUP):
            signal.signal(number, self._request_stop)
        signal.signal(signal.SIGCHLD, lambda *_: None)  # only wakes select()

    def _request_stop(self, *_: Any) -> None:
        self.stopping = True

    def _wait_for_role(self) -> SupervisorRole | None:
        """Return the role of this machine as soon as it has one; None if the supervisor stops."""
        if self.stopping:
            return None
        self._election = election = self._election or self._start_election()
        if election is None:
            if self.asked.joins:
                return WorkerRole(self.home, LOOPBACK, 0, name=self.asked.name)
            return SiteRole(self.home, self.asked.bind, self._listen(self.asked.bind, self.asked.port))
        status, own = self._wait_for_election(election), election.membership
        if election.one_host:
            self._resign(election)
            membership.get_membership_path(self.home).unlink(missing_ok=True)
            self._election = None
            return self._wait_for_role()
        if isinstance(status, LeaderStatus):
            return SiteRole(self.home, own.bind, self._listen(own.bind, own.port), status)
        self._close_listener()
        if status is None:
            return None
        return WorkerRole(self.home, LOOPBACK, own.port, status, name=self.asked.name)

    def _start_election(self) -> Election | None:
        own = membership.read(self.home)
        if own is None:
            return None
        os.environ.update(site_addresses.load_unset_host_variables(self.home))
        if own.is_host and self.asked.bind != LOOPBACK:
            own = replace(own, bind=self.asked.bind)
        environment = recipes.build_site_environment(
            self.home, LOOPBACK, 0
        ) | site_addresses.load_unset_variables(self.home)
        try:
            return Election(self.home, own, environment)
        except ValueError as error:
            raise StartupError(str(error)) from None

    def _wait_for_election(self, election: Election) -> LeaderStatus | FollowerStatus | None:
        last_problem = ""
        while not self.stopping:
            self._supervise_children()
            if status := election.poll_status():
                _log(f"{time.strftime('%F %T')} this machine is {status}")
                return status
            if election.one_host:
                break
            if election.hands_over:  # the role had ended before this host heard of its successor
                self._resign(election)
            if election.trouble not in ("", last_problem):
                self.report.send(progress=(last_problem := election.trouble))
            if self._fence is None and (election.trouble or self._failed_starts is not None):
                self._fence = SupervisedProcess(recipes.build_fence_recipe(self.home))
            self._wait(TICK_S, election.fileno())
        return None

    def _listen(self, bind: str, port: int) -> int:
        """Open the listening socket, unless it is open; return its port."""
        if self._listener is None:
            remembered = int(table.read_json(self.home.path("run", "last.json")).get("port", 0))
            self._listener = open_listener(bind, port, remembered)
        return int(self._listener.getsockname()[1])

    def _close_listener(self) -> None:
        """Refuse visitors, so that they try the address of the next host."""
        if self._listener is not None:
            self._listener.close()
            self._listener = None

    def _serve(self, role: SupervisorRole) -> None:
        """Run the processes of a role until it ends, or the supervisor stops."""
        self._role = role
        try:
            self._start(role)
            self._watch(role)
        except RoleEndedError:
            self._leave_role(role, resigns=self._election is not None and self._election.hands_over)
        except StartupError as error:
            if self._election is None or self._failed_starts in (None, FAILED_STARTS_MAX - 1):
                raise
            self._failed_starts = (self._failed_starts or 0) + 1
            _log(f"{error.detail}; trying again")
            self._leave_role(role, resigns=True)

    def _leave_role(self, role: SupervisorRole, *, resigns: bool) -> None:
        """End the processes of a role. Workers are killed, because a goodbye would end the fencing of their work."""
        if self._preparation is not None:
            self._preparation.stop()
        if resigns or role.standing is None:
            self._terminate(
                [child for child in self.children if recipes.parse_process_kind(child.recipe.name) == "web"],
                DRAIN_S,
            )
        self._kill(self.children)
        if role.standing is not None:
            self._close_listener()
        if self._election is not None and resigns:
            self._resign(self._election)
        self.children, self.ready, self._role, self._preparation = [], False, None, None
        self._write_site_file(role)

    def _resign(self, election: Election) -> None:
        """Have the elector release the lease. No process of the leader may run any more."""
        self._terminate([election.elector], DRAIN_S)
        election.discard_outcomes()

    def _start(self, role: SupervisorRole) -> None:
        for file in (
            *self.home.path("run").glob("*.alive"),
            self.home.p2p_on_demand_file,
            self.home.p2p_needed_file,
        ):
            file.unlink(missing_ok=True)
        # Metrics start at zero with each start. The folder must exist before the first process writes to it.
        shutil.rmtree(recipes.get_metrics_folder(self.home), ignore_errors=True)
        recipes.get_metrics_folder(self.home).mkdir(mode=0o700)
        environment = role.build_environment()
        preparing = PreparationProcess(self.home, environment, lambda text: self.report.send(progress=text))
        self._preparation = preparing
        if broker := role.build_broker_recipe(environment):
            self.children.append(SupervisedProcess(broker))
        self._launch_waiting()
        while not self.stopping:
            done = preparing.poll()
            if done and self._poll_broker_ready():
                break
            self._wait(TICK_STARTING_S, preparing.reader if not done else None)
            self._supervise_children()
        if self.stopping or (prepared := preparing.result) is None:
            return
        self.keys = prepared["keys"]
        self.identity = {
            "did": prepared["did"],
            "peer_id": prepared["peer_id"],
            "node_id": prepared["node_id"],
        }
        self.identity |= {"name": prepared["name"]} if "name" in prepared else {}
        if prepared["admin_password"]:
            self.report.send(admin={"name": "admin", "password": prepared["admin_password"]})
        self.children += map(SupervisedProcess, role.build_recipes(environment, prepared, self._listener))
        self._supervise_children()  # the lease may have ended meanwhile
        self._launch_waiting(preparing.forkable)
        preparing.finish()
        self._preparation = None
        *names, last = [child.recipe.name for child in self.children if child.recipe is not broker]
        self.report.send(progress=f"starting {' and '.join(filter(None, [', '.join(names), last]))}")
        self._write_site_file(role)

    def _launch_waiting(self, forkable: ForkServerClient | None = None) -> None:
        for child in self.children:
            if child.state == "waiting":
                child.start(time.monotonic(), self.keys, forkable)
        self._write_process_table()

    def _poll_broker_ready(self) -> bool:
        child = self._find_child("redis")
        if child and child.state == "starting" and is_broker_responding(self.home):
            child.state = "running"
            self._write_process_table()
        return child is None or child.state == "running"

    def _watch(self, role: SupervisorRole) -> None:
        probe = self._probe = ReadinessProbe(
            resolve_wildcard_address(role.bind), role.port, tls=is_tls_self_signed()
        )
        with contextlib.closing(probe):
            while not self.stopping:
                self._supervise_children()
                self._poll_broker_ready()
                starting = self._poll_starting_children(probe)
                if not self.ready and not starting:
                    self._become_ready(role)
                news = self._election.fileno() if self._election else None
                self._wait(TICK_STARTING_S if starting else TICK_S, news)

    def _become_ready(self, role: SupervisorRole) -> None:
        self.ready, self._failed_starts = True, 0
        self._kill([self._fence] if self._fence else [])
        self._fence = None
        self._write_site_file(role)
        self._write_process_table()
        self.report.send(ready=role.get_site_url())
        self.report.close()

    def _poll_starting_children(self, probe: ReadinessProbe) -> bool:
        """Mark started processes as running; return True while a needed one is still starting."""
        for child in self.children:
            if child.state != "starting" or not self._has_written_alive_file(child):
                continue
            if recipes.parse_process_kind(child.recipe.name) != "web" or probe.poll_ready(time.monotonic()):
                child.state = "running"
                self._write_process_table()
        # The site does not need its network worker to be ready.
        return any(
            child.state != "running" for child in self.children if child.recipe.name != recipes.NETWORK
        )

    def _has_written_alive_file(self, child: SupervisedProcess) -> bool:
        try:
            text = recipes.get_alive_path(self.home, child.recipe.name).read_text()
        except OSError:
            return False
        return text.strip() == str(child.pid)

    def _supervise_children(self) -> None:
        """Start again what has ended. Raises RoleEndedError before it starts anything for a role that is over."""
        if self._role is not None and not self.stopping:
            self._check_role(self._role)
        now = time.monotonic()
        if not self.ready and self._activity.sample(self._list_starting_pids(), now):
            self.report.send(working=True)
        changed = False
        for helper in self._list_helpers():
            helper.poll(now)
            if helper.state in ("waiting", "stopped") or helper.is_restart_due(now):
                helper.start(now, {})
                helper.state, changed = "running", True
        for child in self.children:
            if child.poll(now):
                changed = True
                needed = child.recipe.name != recipes.NETWORK
                if not self.ready and needed and child.restarts >= NUMBERS.restart_first_start_max:
                    log = child.recipe.log
                    raise StartupError(
                        f"{child.recipe.name} does not start ({read_last_log_line(log)})", f"see {log}"
                    )
            if child.is_restart_due(now):
                child.start(now, self.keys)
                changed = True
        if changed:
            self._write_process_table()
        if now - self._rotated_at > ROTATE_EVERY_S:
            self._rotated_at = now
            for log in self.home.path("log").glob("*.log"):
                rotate_log(log, NUMBERS.process_log_max_bytes)

    def _check_role(self, role: SupervisorRole) -> None:
        if self._election is not None:
            over = self._election.poll_status() != role.standing
        else:
            # The site has several hosts now. A joining node changes its role at once, so that it is ready only in
            # the role that it keeps.
            over = (self.ready or self.asked.joins) and membership.get_membership_path(self.home).exists()
        if over:
            raise RoleEndedError
        network_problem = role.network_words
        if self._preparation is None and (recipe := role.take_deferred_recipe()):
            self.children.append(SupervisedProcess(recipe))
            self._launch_waiting()
        if role.network_words != network_problem:
            self._write_site_file(role)

    def _list_helpers(self) -> list[SupervisedProcess]:
        """Return the processes that belong to no role."""
        return [child for child in (self._election and self._election.elector, self._fence) if child]

    def _list_starting_pids(self) -> list[int]:
        """Return the pids of the processes for which the start waits."""
        preparing = [self._preparation.process.pid] if self._preparation is not None else []
        # A web process that answers has finished its own start. Only the supervisor's requests keep it busy then.
        done = "web" if self._probe is not None and self._probe.heard else ""
        return preparing + [
            child.pid
            for child in self.children
            if child.state == "starting"
            and child.pid
            and recipes.parse_process_kind(child.recipe.name) != done
        ]

    def _find_child(self, name: str) -> SupervisedProcess | None:
        return next((child for child in self.children if child.recipe.name == name), None)

    def _wait(self, seconds: float, *readers: int | None) -> None:
        wanted = [self._wake_reader.fileno(), *(reader for reader in readers if reader is not None)]
        select.select(wanted, [], [], seconds)
        try:
            while self._wake_reader.recv(512):
                pass
        except BlockingIOError:
            pass

    def _write_site_file(self, role: SupervisorRole) -> None:
        site = {
            "url": role.get_site_url(),
            "port": role.port,
            "bind": role.bind,
            "pid": os.getpid(),
            "network": role.network_words,
            "version": get_release_version(),
            "ready": self.ready,
            "leads": None if role.standing is None else self._role is role and role.listens,
        }
        table.write_json(self.home.path("run", "site.json"), {**site, **self.identity})
        if self.identity:
            last = {"port": role.port, "bind": role.bind, **self.identity}
            table.write_json(self.home.path("run", "last.json"), last)

    def _write_process_table(self) -> None:
        own = {"name": "supervisor", "pid": os.getpid(), "state": "running", "restarts": 0, "last_exit": None}
        processes = [
            {**own, "start_ticks": None},
            *(child.document() for child in self.children + self._list_helpers()),
        ]
        # On a full disk the file stays as it was, and the processes continue.
        with contextlib.suppress(OSError):
            table.write_json(self.home.path("run", "processes.json"), {"processes": processes})

    def _stop(self) -> None:
        if self._lock is None or self._broker_lock is None:
            return
        if self._preparation is not None:
            self._preparation.stop()
        broker = self._find_child("redis")
        self._terminate([child for child in self.children if child is not broker], NUMBERS.stop_grace_s)
        self._terminate([broker] if broker else [], 1.0)
        self._close_listener()
        self._terminate(self._list_helpers(), DRAIN_S)
        self.home.path("run", "site.json").unlink(missing_ok=True)
        self.home.p2p_on_demand_file.unlink(missing_ok=True)
        with contextlib.suppress(OSError):
            table.write_json(
                self.home.path("run", "processes.json"),
                {"processes": [child.document() for child in self.children]},
            )
        self.report.close()
        self._broker_lock.close()
        self._lock.close()

    def _terminate(self, children: list[SupervisedProcess], grace_s: float) -> None:
        for child in children:
            child.terminate()
        until = time.monotonic() + grace_s
        while time.monotonic() < until:
            left = [child for child in children if not child.reap_if_exited()]
            if not left:
                return
            self._wait(0.1)
        self._kill(children)

    def _kill(self, children: list[SupervisedProcess]) -> None:
        for child in children:
            child.kill()
        for child in children:
            if child.process is not None:
                child.process.wait()
            child.reap_if_exited()


def _log(text: str) -> None:
    print(text, file=sys.stderr, flush=True)  # noqa: T201


def main(*, joins: bool = False) -> int:
    """Read the arguments and run. With `joins`, this machine is a worker node."""
    parser = argparse.ArgumentParser(prog="dmsweb.launch.supervisor")
    parser.add_argument("--port", type=int, default=8765)
    parser.add_argument("--bind", default=LOOPBACK)
    parser.add_argument("--node", default="")
    parser.add_argument("--report-fd", type=int)
    parser.add_argument("--follow-parent", action="store_true")
    arguments = parser.parse_args()
    set_parent_death_signal(lambda: arguments.follow_parent)
    options = SupervisorOptions(arguments.bind, arguments.port, joins, arguments.node)
    return Supervisor(Home.from_environment(), options, StartupReporter(arguments.report_fd)).run()


if __name__ == "__main__":
    sys.exit(main())
