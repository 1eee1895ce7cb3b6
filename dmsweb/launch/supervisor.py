"""The supervisor of one site: `python -m dmsweb.launch.supervisor --port 8765 --bind 127.0.0.1`.

1. Take the lock, check the home, kill processes left by an earlier supervisor, and open the listening socket.
2. Start Redis and the preparation (migrations, keys, administrator) together. The latter returns the unlocked keys.
3. Start the web processes and the workers. Each gets the keys through a pipe, not by environment, argument or disk.
4. The site is ready when /readyz answers 200 and each of them has written its file.
5. Start the network worker as soon as the site knows another one, or at once if a setting asks for it or other machines
   can reach the site.
6. Until SIGTERM, SIGINT or SIGHUP, restart processes that end, and maintain the process table and the logs.
7. At the end, send SIGTERM to all processes but Redis, SIGKILL after a grace period, and stop Redis last.

In a site with several hosts, the elector says whether steps 2 to 6 are those of the leader or of a worker node. When
that changes, or the lease is over, the supervisor kills the processes and begins again. So no process changes its role.

The supervisor has one thread and uses only the standard library. It waits in select() and needs almost no CPU.
"""

from __future__ import annotations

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
from dmsweb.env import tls_self
from dmsweb.home import Home
from dmsweb.launch import shared
from dmsweb.launch.broker import broker_answers
from dmsweb.launch.hosts import membership
from dmsweb.launch.hosts.election import Election, Following, Leading
from dmsweb.launch.keeper import broker_take
from dmsweb.launch.listen import listening, reachable
from dmsweb.launch.preparing import Preparing
from dmsweb.launch.processes import recipes, table
from dmsweb.launch.processes.child import Child, own_parent_death_signal
from dmsweb.launch.processes.forking import Forkable
from dmsweb.launch.processes.logs import last_line, rotate
from dmsweb.launch.processes.readiness import Question, Working
from dmsweb.launch.report import Report, StartFault
from dmsweb.launch.roles import Role, SiteRole, WorkerRole

TICK_STARTING_S = 0.05
TICK_S = 1.0
ROTATE_EVERY_S = 30.0
LOOPBACK = "127.0.0.1"
# The time that web processes get to finish their answers before a change of the role.
ANSWER_S = 2.0
# A failover may interrupt the start of a role. After so many failed starts in a row, the supervisor ends.
FAILED_STARTS_MAX = 3


@dataclass(frozen=True, slots=True)
class Asked:
    """The options of a supervisor. With `joins`, it is that of a worker node, which is called `name`."""

    bind: str = LOOPBACK
    port: int = 0
    joins: bool = False
    name: str = ""


class RoleEnded(Exception):
    """This machine may no longer run the processes of its role."""


class Supervisor:
    """The supervisor of a machine, as the module describes it."""

    def __init__(self, home: Home, asked: Asked, report: Report) -> None:
        self.home, self.asked, self.report = home, asked, report
        self.children: list[Child] = []
        self.keys: dict[str, str] = {}
        self.identity: dict[str, str] = {}
        self.stopping = False
        self.ready = False
        self._role: Role | None = None
        self._election: Election | None = None
        self._fence: Child | None = None
        self._listener: socket.socket | None = None
        self._lock: IO[str] | None = None
        self._broker_lock: IO[str] | None = None
        self._preparing: Preparing | None = None
        self._wake_reader, self._wake_writer = socket.socketpair()
        self._rotated_at = 0.0
        self._working = Working()
        self._question: Question | None = None
        # None until the first role is ready.
        self._failed_starts: int | None = None

    def run(self) -> int:
        """Run the site until a signal stops it; return the exit code."""
        try:
            self._open()
            while role := self._next_role():
                self._serve(role)
        except StartFault as fault:
            self.report.say(fault=fault.detail, hint=fault.hint)
            _log(f"{fault.detail}: {fault.hint}" if fault.hint else fault.detail)
            return 1
        finally:
            self._stop()
        return 0

    def _open(self) -> None:
        # This applies to all files of the site's processes. Files for workloads get their mode explicitly.
        os.umask(0o077)
        try:
            self.home.create()
            self.home.narrow()
        except OSError as error:
            raise StartFault(
                f"the home {self.home.root} cannot be written ({error.filename}: {error.strerror or error})",
                "choose another with DMS_HOME",
            ) from None
        self._lock = table.take_lock(self.home)
        if self._lock is None:
            raise StartFault(f"the site in {self.home.root} is already running", f"{DMS} down stops it")
        self._broker_lock = broker_take(self.home)
        free = shutil.disk_usage(self.home.root).free
        if free < NUMBERS.home_min_free_bytes:
            raise StartFault(
                f"only {free >> 20} MiB are free on the disk of {self.home.root}",
                f"free at least {NUMBERS.home_min_free_bytes >> 20} MiB or choose another DMS_HOME",
            )
        table.end_leftovers(self.home)
        self.home.absent_until.unlink(missing_ok=True)
        self._catch_signals()

    def _catch_signals(self) -> None:
        for end in (self._wake_reader, self._wake_writer):
            end.setblocking(False)
        signal.set_wakeup_fd(self._wake_writer.fileno(), warn_on_full_buffer=False)
        for number in (signal.SIGTERM, signal.SIGINT, signal.SIGHUP):
            signal.signal(number, self._ask_to_stop)
        signal.signal(signal.SIGCHLD, lambda *_: None)  # only wakes select()

    def _ask_to_stop(self, *_: Any) -> None:
        self.stopping = True

    def _next_role(self) -> Role | None:
        """Return the role of this machine as soon as it has one; None if the supervisor stops."""
        if self.stopping:
            return None
        self._election = election = self._election or self._election_begin()
        if election is None:
            if self.asked.joins:
                return WorkerRole(self.home, LOOPBACK, 0, name=self.asked.name)
            return SiteRole(self.home, self.asked.bind, self._listen(self.asked.bind, self.asked.port))
        standing, own = self._standing_await(election), election.membership
        if election.one_host:
            self._resign(election)
            membership.file_of(self.home).unlink(missing_ok=True)
            self._election = None
            return self._next_role()
        if isinstance(standing, Leading):
            return SiteRole(self.home, own.bind, self._listen(own.bind, own.port), standing)
        self._listen_end()
        if standing is None:
            return None
        return WorkerRole(self.home, LOOPBACK, own.port, standing, name=self.asked.name)

    def _election_begin(self) -> Election | None:
        own = membership.read(self.home)
        if own is None:
            return None
        os.environ.update(shared.of_host(self.home))
        if own.is_host and self.asked.bind != LOOPBACK:
            own = replace(own, bind=self.asked.bind)
        environment = recipes.site_environment(self.home, LOOPBACK, 0) | shared.missing(self.home)
        try:
            return Election(self.home, own, environment)
        except ValueError as fault:
            raise StartFault(str(fault)) from None

    def _standing_await(self, election: Election) -> Leading | Following | None:
        said = ""
        while not self.stopping:
            self._look_after()
            if standing := election.standing():
                _log(f"{time.strftime('%F %T')} this machine is {standing}")
                return standing
            if election.one_host:
                break
            if election.hands_over:  # the role had ended before this host heard of its successor
                self._resign(election)
            if election.trouble not in ("", said):
                self.report.say(progress=(said := election.trouble))
            if self._fence is None and (election.trouble or self._failed_starts is not None):
                self._fence = Child(recipes.fence_recipe(self.home))
            self._wait(TICK_S, election.fileno())
        return None

    def _listen(self, bind: str, port: int) -> int:
        """Open the listening socket, unless it is open; return its port."""
        if self._listener is None:
            remembered = int(table.read_json(self.home.path("run", "last.json")).get("port", 0))
            self._listener = listening(bind, port, remembered)
        return int(self._listener.getsockname()[1])

    def _listen_end(self) -> None:
        """Refuse visitors, so that they try the address of the next host."""
        if self._listener is not None:
            self._listener.close()
            self._listener = None

    def _serve(self, role: Role) -> None:
        """Run the processes of a role until it ends, or the supervisor stops."""
        self._role = role
        try:
            self._start(role)
            self._watch(role)
        except RoleEnded:
            self._leave(role, resigns=self._election is not None and self._election.hands_over)
        except StartFault as fault:
            if self._election is None or self._failed_starts in (None, FAILED_STARTS_MAX - 1):
                raise
            self._failed_starts = (self._failed_starts or 0) + 1
            _log(f"{fault.detail}; trying again")
            self._leave(role, resigns=True)

    def _leave(self, role: Role, *, resigns: bool) -> None:
        """End the processes of a role. Workers are killed, because a goodbye would end the fencing of their work."""
        if self._preparing is not None:
            self._preparing.stop()
        if resigns or role.standing is None:
            self._end(
                [child for child in self.children if recipes.kind_of(child.recipe.name) == "web"], ANSWER_S
            )
        self._kill(self.children)
        if role.standing is not None:
            self._listen_end()
        if self._election is not None and resigns:
            self._resign(self._election)
        self.children, self.ready, self._role, self._preparing = [], False, None, None
        self._describe(role)

    def _resign(self, election: Election) -> None:
        """Have the elector release the lease. No process of the leader may run any more."""
        self._end([election.elector], ANSWER_S)
        election.forget()

    def _start(self, role: Role) -> None:
        for file in (
            *self.home.path("run").glob("*.alive"),
            self.home.network_later,
            self.home.network_needed,
        ):
            file.unlink(missing_ok=True)
        # Metrics start at zero with each start. The folder must exist before the first process writes to it.
        shutil.rmtree(recipes.metrics_folder(self.home), ignore_errors=True)
        recipes.metrics_folder(self.home).mkdir(mode=0o700)
        environment = role.environment()
        preparing = Preparing(self.home, environment, lambda text: self.report.say(progress=text))
        self._preparing = preparing
        if broker := role.broker(environment):
            self.children.append(Child(broker))
        self._launch_waiting()
        while not self.stopping:
            done = preparing.poll()
            if done and self._broker_ready():
                break
            self._wait(TICK_STARTING_S, preparing.reader if not done else None)
            self._look_after()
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
            self.report.say(admin={"name": "admin", "password": prepared["admin_password"]})
        self.children += map(Child, role.recipes(environment, prepared, self._listener))
        self._look_after()  # the lease may have ended meanwhile
        self._launch_waiting(preparing.forkable)
        preparing.finish()
        self._preparing = None
        *names, last = [child.recipe.name for child in self.children if child.recipe is not broker]
        self.report.say(progress=f"starting {' and '.join(filter(None, [', '.join(names), last]))}")
        self._describe(role)

    def _launch_waiting(self, forkable: Forkable | None = None) -> None:
        for child in self.children:
            if child.state == "waiting":
                child.start(time.monotonic(), self.keys, forkable)
        self._save()

    def _broker_ready(self) -> bool:
        child = self._child("redis")
        if child and child.state == "starting" and broker_answers(self.home):
            child.state = "running"
            self._save()
        return child is None or child.state == "running"

    def _watch(self, role: Role) -> None:
        question = self._question = Question(reachable(role.bind), role.port, tls=tls_self())
        with contextlib.closing(question):
            while not self.stopping:
                self._look_after()
                self._broker_ready()
                starting = self._follow_starts(question)
                if not self.ready and not starting:
                    self._become_ready(role)
                news = self._election.fileno() if self._election else None
                self._wait(TICK_STARTING_S if starting else TICK_S, news)

    def _become_ready(self, role: Role) -> None:
        self.ready, self._failed_starts = True, 0
        self._kill([self._fence] if self._fence else [])
        self._fence = None
        self._describe(role)
        self._save()
        self.report.say(ready=role.url())
        self.report.close()

    def _follow_starts(self, question: Question) -> bool:
        """Mark started processes as running; return True while a needed one is still starting."""
        for child in self.children:
            if child.state != "starting" or not self._alive(child):
                continue
            if recipes.kind_of(child.recipe.name) != "web" or question.answered(time.monotonic()):
                child.state = "running"
                self._save()
        # The site does not need its network worker to be ready.
        return any(
            child.state != "running" for child in self.children if child.recipe.name != recipes.NETWORK
        )

    def _alive(self, child: Child) -> bool:
        try:
            text = recipes.alive_file(self.home, child.recipe.name).read_text()
        except OSError:
            return False
        return text.strip() == str(child.pid)

    def _look_after(self) -> None:
        """Start again what has ended. Raises RoleEnded before it starts anything for a role that is over."""
        if self._role is not None and not self.stopping:
            self._role_check(self._role)
        now = time.monotonic()
        if not self.ready and self._working.look(self._on_their_way(), now):
            self.report.say(working=True)
        changed = False
        for helper in self._helpers():
            helper.poll(now)
            if helper.state in ("waiting", "stopped") or helper.due(now):
                helper.start(now, {})
                helper.state, changed = "running", True
        for child in self.children:
            if child.poll(now):
                changed = True
                needed = child.recipe.name != recipes.NETWORK
                if not self.ready and needed and child.restarts >= NUMBERS.restart_first_start_max:
                    log = child.recipe.log
                    raise StartFault(f"{child.recipe.name} does not start ({last_line(log)})", f"see {log}")
            if child.due(now):
                child.start(now, self.keys)
                changed = True
        if changed:
            self._save()
        if now - self._rotated_at > ROTATE_EVERY_S:
            self._rotated_at = now
            for log in self.home.path("log").glob("*.log"):
                rotate(log, NUMBERS.process_log_max_bytes)

    def _role_check(self, role: Role) -> None:
        if self._election is not None:
            over = self._election.standing() != role.standing
        else:
            over = self.ready and membership.file_of(self.home).exists()  # the site gets a second host
        if over:
            raise RoleEnded
        network_words = role.network_words
        if self._preparing is None and (recipe := role.needed_now()):
            self.children.append(Child(recipe))
            self._launch_waiting()
        if role.network_words != network_words:
            self._describe(role)

    def _helpers(self) -> list[Child]:
        """Return the processes that belong to no role."""
        return [child for child in (self._election and self._election.elector, self._fence) if child]

    def _on_their_way(self) -> list[int]:
        """Return the pids of the processes for which the start waits."""
        preparing = [self._preparing.process.pid] if self._preparing is not None else []
        # A web process that answers has finished its own start. Only the supervisor's requests keep it busy then.
        done = "web" if self._question is not None and self._question.heard else ""
        return preparing + [
            child.pid
            for child in self.children
            if child.state == "starting" and child.pid and recipes.kind_of(child.recipe.name) != done
        ]

    def _child(self, name: str) -> Child | None:
        return next((child for child in self.children if child.recipe.name == name), None)

    def _wait(self, seconds: float, *readers: int | None) -> None:
        wanted = [self._wake_reader.fileno(), *(reader for reader in readers if reader is not None)]
        select.select(wanted, [], [], seconds)
        try:
            while self._wake_reader.recv(512):
                pass
        except BlockingIOError:
            pass

    def _describe(self, role: Role) -> None:
        site = {
            "url": role.url(),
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

    def _save(self) -> None:
        own = {"name": "supervisor", "pid": os.getpid(), "state": "running", "restarts": 0, "last_exit": None}
        processes = [
            {**own, "start_ticks": None},
            *(child.document() for child in self.children + self._helpers()),
        ]
        # On a full disk the file stays as it was, and the processes continue.
        with contextlib.suppress(OSError):
            table.write_json(self.home.path("run", "processes.json"), {"processes": processes})

    def _stop(self) -> None:
        if self._lock is None or self._broker_lock is None:
            return
        if self._preparing is not None:
            self._preparing.stop()
        broker = self._child("redis")
        self._end([child for child in self.children if child is not broker], NUMBERS.stop_grace_s)
        self._end([broker] if broker else [], 1.0)
        self._listen_end()
        self._end(self._helpers(), ANSWER_S)
        self.home.path("run", "site.json").unlink(missing_ok=True)
        self.home.network_later.unlink(missing_ok=True)
        with contextlib.suppress(OSError):
            table.write_json(
                self.home.path("run", "processes.json"),
                {"processes": [child.document() for child in self.children]},
            )
        self.report.close()
        self._broker_lock.close()
        self._lock.close()

    def _end(self, children: list[Child], grace_s: float) -> None:
        for child in children:
            child.terminate()
        until = time.monotonic() + grace_s
        while time.monotonic() < until:
            left = [child for child in children if not child.gone()]
            if not left:
                return
            self._wait(0.1)
        self._kill(children)

    def _kill(self, children: list[Child]) -> None:
        for child in children:
            child.kill()
        for child in children:
            if child.process is not None:
                child.process.wait()
            child.gone()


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
    own_parent_death_signal(lambda: arguments.follow_parent)
    asked = Asked(arguments.bind, arguments.port, joins, arguments.node)
    return Supervisor(Home.from_environment(), asked, Report(arguments.report_fd)).run()


if __name__ == "__main__":
    sys.exit(main())
