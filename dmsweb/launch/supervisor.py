"""The supervisor of one site: `python -m dmsweb.launch.supervisor --port 8765 --bind 127.0.0.1`.

1. Take the lock, check the home, kill processes left by an earlier supervisor, and open the listening socket.
2. Start Redis and the preparation (migrations, keys, administrator) together. The latter returns the unlocked keys.
3. Start the web processes and the workers. Each gets the keys through a pipe, not by environment, argument or disk.
4. The site is ready when /readyz answers 200 and each of them has written its file.
5. Start the network worker as soon as the site knows another one, or at once if a setting asks for it or other machines
   can reach the site.
6. Until SIGTERM, SIGINT or SIGHUP, restart processes that end, and maintain the process table and the logs.
7. At the end, send SIGTERM to all processes but Redis, SIGKILL after a grace period, and stop Redis last.

The supervisor has one thread and uses only the standard library. It waits in select() and needs almost no CPU.
"""

from __future__ import annotations

import argparse
import contextlib
import functools
import os
import select
import shutil
import signal
import socket
import sys
import time
from typing import IO, Any

from capabilities.rules.numbers import NUMBERS
from capabilities.rules.product import DMS, ROOT
from capabilities.rules.version import version
from dmsweb.env import tls_self
from dmsweb.home import Home
from dmsweb.launch import optional
from dmsweb.launch.broker import broker_answers
from dmsweb.launch.keeper import broker_take
from dmsweb.launch.listen import listening, reachable, site_url
from dmsweb.launch.preparing import Preparing
from dmsweb.launch.processes import recipes, table
from dmsweb.launch.processes.child import Child, Recipe, own_parent_death_signal
from dmsweb.launch.processes.forking import Forkable
from dmsweb.launch.processes.logs import last_line, rotate
from dmsweb.launch.processes.readiness import Question, Working
from dmsweb.launch.report import Report, StartFault
from node.peers.rules import hosting

TICK_STARTING_S = 0.05
TICK_S = 1.0
ROTATE_EVERY_S = 30.0


class Supervisor:
    """The supervisor of a site, as the module describes it."""

    def __init__(self, home: Home, bind: str, port: int, report: Report) -> None:
        self.home, self.bind, self.report = home, bind, report
        self.asked_port = port
        self.port = 0
        self.children: list[Child] = []
        self.keys: dict[str, str] = {}
        self.identity: dict[str, str] = {}
        self.stopping = False
        self.ready = False
        self._listener: socket.socket
        self._lock: IO[str] | None = None
        self._broker_lock: IO[str] | None = None
        self._preparing: Preparing | None = None
        self._wake_reader, self._wake_writer = socket.socketpair()
        self._rotated_at = 0.0
        self._working = Working()
        self._question: Question | None = None
        # The reason why there is no libp2p network; empty if there is one.
        self._network_words = ""
        # The network worker of a site that knows no other one yet.
        self._network_later: Recipe | None = None

    def run(self) -> int:
        """Run the site until a signal stops it; return the exit code."""
        try:
            self._open()
            self._start()
            self._watch()
        except StartFault as fault:
            self.report.say(fault=fault.detail, hint=fault.hint)
            print(f"{fault.detail}: {fault.hint}" if fault.hint else fault.detail, file=sys.stderr)  # noqa: T201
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
        for file in (
            *self.home.path("run").glob("*.alive"),
            self.home.network_later,
            self.home.network_needed,
        ):
            file.unlink(missing_ok=True)
        self.home.absent_until.unlink(missing_ok=True)
        self._listen()
        self._catch_signals()

    def _listen(self) -> None:
        remembered = int(table.read_json(self.home.path("run", "last.json")).get("port", 0))
        self._listener = listening(self.bind, self.asked_port, remembered)
        self.port = self._listener.getsockname()[1]

    def _catch_signals(self) -> None:
        for end in (self._wake_reader, self._wake_writer):
            end.setblocking(False)
        signal.set_wakeup_fd(self._wake_writer.fileno(), warn_on_full_buffer=False)
        for number in (signal.SIGTERM, signal.SIGINT, signal.SIGHUP):
            signal.signal(number, self._ask_to_stop)
        signal.signal(signal.SIGCHLD, lambda *_: None)  # only wakes select()

    def _ask_to_stop(self, *_: Any) -> None:
        self.stopping = True

    def _start(self) -> None:
        # Metrics start at zero with each start. The folder must exist before the first process writes to it.
        shutil.rmtree(recipes.metrics_folder(self.home), ignore_errors=True)
        recipes.metrics_folder(self.home).mkdir(mode=0o700)
        environment = self._environment()
        self._preparing = Preparing(self.home, environment, lambda text: self.report.say(progress=text))
        broker = self._broker(environment)
        if broker:
            self.children.append(Child(broker))
        self._launch_waiting()
        while not self.stopping:
            prepared = self._preparing.poll()
            if prepared and self._broker_ready():
                break
            self._wait(TICK_STARTING_S, self._preparing.reader if not prepared else None)
            self._look_after()
        if self.stopping or self._preparing.result is None:
            return
        result = self._preparing.result
        self.keys = result["keys"]
        self.identity = {name: result[name] for name in ("did", "peer_id", "node_id")}
        if result["admin_password"]:
            self.report.say(admin={"name": "admin", "password": result["admin_password"]})
        self.children += [Child(recipe) for recipe in self._recipes(environment, result)]
        self._launch_waiting(self._preparing.forkable)
        self._preparing.finish()
        self._preparing = None
        *names, last = [child.recipe.name for child in self.children if child.recipe is not broker]
        self.report.say(progress=f"starting {' and '.join(filter(None, [', '.join(names), last]))}")
        self._describe()

    def _environment(self) -> dict[str, str]:
        return recipes.site_environment(self.home, self.bind, self.port)

    def _broker(self, environment: dict[str, str]) -> Recipe | None:
        return recipes.broker_recipe(self.home, environment)

    def _recipes(self, environment: dict[str, str], result: dict[str, Any]) -> list[Recipe]:
        """Return the processes that start after the preparation."""
        node_id = self.identity["node_id"]
        webs = [
            recipes.web_recipe(self.home, environment, self._listener, node_id, name)
            for name in recipes.names("web", NUMBERS.web_processes)
        ]
        worker = functools.partial(recipes.worker_recipe, self.home, environment, node_id)
        network = worker(recipes.NETWORK, f"--queues={recipes.NETWORK}") if self._network() else None
        if network and (result["knows_sites"] or hosting.at_once(self.bind)):
            self.home.network_needed.touch()
        elif network:
            self._network_later, network = network, None
            self.home.network_later.touch()
        option = f"--exclude-queues={recipes.NETWORK}" if network else "--without-libp2p"
        workers = [
            worker(name, "--beat", option) for name in recipes.names("worker", NUMBERS.worker_processes)
        ]
        return [*webs, *workers, *([network] if network else [])]

    def _network(self) -> bool:
        """Say whether this site runs a network worker; report the reason if its packages are missing."""
        if not hosting.wanted():
            self._network_words = f"off (DMS_P2P): {hosting.WITHOUT}"
            return False
        why = optional.missing(ROOT)
        self._network_words = f"{why}: {hosting.WITHOUT}" if why else ""
        if why:
            self.report.say(progress=f"no libp2p network: {self._network_words}")
        return not why

    def _network_if_needed(self) -> None:
        if self._network_later and self.home.network_needed.exists():
            self.children.append(Child(self._network_later))
            self._network_later = None
            self._launch_waiting()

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

    def _watch(self) -> None:
        question = self._question = Question(reachable(self.bind), self.port, tls=tls_self())
        while not self.stopping:
            self._look_after()
            self._network_if_needed()
            self._broker_ready()
            starting = self._follow_starts(question)
            if not self.ready and not starting:
                self.ready = True
                self._describe()
                self.report.say(ready=self._where())
                self.report.close()
            self._wait(TICK_STARTING_S if starting else TICK_S)
        question.close()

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
        now = time.monotonic()
        if not self.ready and self._working.look(self._on_their_way(), now):
            self.report.say(working=True)
        changed = False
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

    def _where(self) -> str | None:
        return site_url(self.bind, self.port, "https" if tls_self() else "http")

    def _describe(self) -> None:
        site = {
            "url": self._where(),
            "port": self.port,
            "bind": self.bind,
            "pid": os.getpid(),
            "network": self._network_words,
            "version": version(),
        }
        table.write_json(self.home.path("run", "site.json"), {**site, "ready": self.ready, **self.identity})
        table.write_json(
            self.home.path("run", "last.json"), {"port": self.port, "bind": self.bind, **self.identity}
        )

    def _save(self) -> None:
        own = {"name": "supervisor", "pid": os.getpid(), "state": "running", "restarts": 0, "last_exit": None}
        processes = [{**own, "start_ticks": None}, *(child.document() for child in self.children)]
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
        for child in children:
            process = child.process
            child.kill()
            if process is not None:
                process.wait()
            child.gone()


def main() -> int:
    """Read the arguments and run."""
    parser = argparse.ArgumentParser(prog="dmsweb.launch.supervisor")
    parser.add_argument("--port", type=int, default=8765)
    parser.add_argument("--bind", default="127.0.0.1")
    parser.add_argument("--report-fd", type=int)
    parser.add_argument("--follow-parent", action="store_true")
    arguments = parser.parse_args()
    own_parent_death_signal(lambda: arguments.follow_parent)
    supervisor = Supervisor(
        Home.from_environment(), arguments.bind, arguments.port, Report(arguments.report_fd)
    )
    return supervisor.run()


if __name__ == "__main__":
    sys.exit(main())
