"""A Nomad of a bench's own: one agent that is server and client, on the machine's Docker Engine.

By default Nomad asks cloud metadata addresses, Consul and an update server. It therefore runs in a network namespace
that has only loopback, and the threads that call its API enter that namespace.

Its configuration also turns off those requests, and the removal of unused images and containers.
"""

import os
import shutil
import subprocess
import time
from collections.abc import Iterable, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Any, Self

import httpx

from bench.swarm import APART

START_S = 60.0
API = "http://127.0.0.1:4646/v1"
CORE_MHZ = 2000
# The command must ask this agent, whatever NOMAD_ADDR or a proxy of the caller says.
NO_SETTINGS = {"PATH": os.environ.get("PATH", os.defpath)}
# The empty line says that the namespace exists.
BEGIN = 'ip link set lo up && echo && exec nomad agent -config "$0/agent.hcl" -data-dir "$0/data" >&2'
# The agent offers what `BenchSite.onboard` offers, and stores its state on disk as a site does.
SETTINGS = f"""
bind_addr = "127.0.0.1"
disable_update_check = true
advertise {{
  http = "127.0.0.1"
  rpc = "127.0.0.1"
  serf = "127.0.0.1"
}}
consul {{
  auto_advertise = false
  server_auto_join = false
  client_auto_join = false
}}
server {{
  enabled = true
  bootstrap_expect = 1
}}
client {{
  enabled = true
  network_interface = "lo"
  cpu_total_compute = {CORE_MHZ}
  memory_total_mb = 4096
  # Otherwise it would delete the folders of earlier rounds while it is measured.
  gc_max_allocs = 10000
  gc_disk_usage_threshold = 100
  options = {{
    "driver.allowlist" = "docker"
    "fingerprint.denylist" = "env_aws,env_gce,env_azure,env_digitalocean,consul,vault"
  }}
}}
plugin "docker" {{
  config {{
    # The engine has images and containers of others, which Nomad must not remove.
    gc {{
      image = false
      dangling_containers {{ enabled = false }}
    }}
  }}
}}
"""


def time_command(command: list[str], environment: Mapping[str, str]) -> float:
    """Return how long a command takes, which must succeed."""
    begun = time.perf_counter()
    done = subprocess.run(
        command, env=environment, stdin=subprocess.DEVNULL, capture_output=True, check=False
    )
    if done.returncode:
        raise RuntimeError(f"{' '.join(command)} has failed: {done.stderr.decode(errors='replace')}")
    return time.perf_counter() - begun


def _enter_process_network(pid: int) -> None:
    """Move the calling thread into the network namespace of a process."""
    with Path(f"/proc/{pid}/ns/net").open("rb") as namespace:
        os.setns(namespace, os.CLONE_NEWNET)


class Agent:
    """Started on entry, and ended on exit with all its processes. `threads` requests are sent at once."""

    def __init__(self, folder: Path, threads: int) -> None:
        if shutil.which("nomad") is None or os.geteuid() != 0:
            raise SystemExit("this bench needs root, and the program `nomad` on PATH; conda-forge has it")
        self._folder = folder
        self._threads = threads

    def send(self, method: str, requests: Iterable[tuple[str, object]]) -> list[Any]:
        """Send each body to its path, and return the answers."""

        def send(request: tuple[str, object]) -> Any:
            answer = self._client.request(method, request[0], json=request[1])
            if answer.is_error:
                raise RuntimeError(f"Nomad refuses {method} {request[0]}: {answer.text}")
            return answer.json()

        return list(self._callers.map(send, requests))

    def timed(self, *words: str) -> float:
        """Return the seconds that `nomad WORDS` takes. It gets the namespace of the thread that starts it."""
        return self._callers.submit(time_command, ["nomad", *words], NO_SETTINGS).result()

    def __enter__(self) -> Self:
        self._folder.mkdir()
        (self._folder / "agent.hcl").write_text(SETTINGS)
        with ExitStack() as stack:
            log = stack.enter_context((self._folder / "log").open("wb"))
            command = [*APART, "sh", "-c", BEGIN, str(self._folder)]
            process = stack.enter_context(subprocess.Popen(command, stdout=subprocess.PIPE, stderr=log))
            self.pid = process.pid
            stack.callback(process.kill)
            if not (process.stdout and process.stdout.readline()):
                raise self._fault()
            self._client = stack.enter_context(httpx.Client(base_url=API, timeout=60, trust_env=False))
            self._callers = stack.enter_context(
                ThreadPoolExecutor(self._threads, initializer=_enter_process_network, initargs=(process.pid,))
            )
            limit = time.monotonic() + START_S
            while not self._is_ready():
                if time.monotonic() > limit or process.poll() is not None:
                    raise self._fault()
                time.sleep(0.2)
            self._stack = stack.pop_all()
        return self

    def _is_ready(self) -> bool:
        with suppress(httpx.TransportError, RuntimeError):
            (nodes,) = self.send("GET", [("/nodes", None)])
            return any(node["Status"] == "ready" and node["Drivers"]["docker"]["Healthy"] for node in nodes)
        return False

    def _fault(self) -> RuntimeError:
        return RuntimeError(f"Nomad does not start: {(self._folder / 'log').read_text()[-2000:]}")

    def __exit__(self, *_: object) -> None:
        self._stack.close()
