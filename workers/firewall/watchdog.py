"""The watchdog: a shell in the engine's own network namespace, which loads the node's table and restores it.

It runs in a container whose only right is NET_ADMIN, so the site needs no root. It lasts as long as the table: a
command to it takes milliseconds, and it guards the table also while the site is down.
"""

import os
import re
import select
import shlex
import uuid
from collections.abc import Generator, Iterable
from contextlib import ExitStack, closing, suppress
from io import FileIO
from itertools import chain
from pathlib import Path
from typing import Final, Unpack

from docker.errors import NotFound

from capabilities.config.numbers import NUMBERS
from workers.docker.engine import Engine
from workers.docker.hijack import open_hijacked_stream
from workers.docker.rules.confinement import ALL, NO_NEW, drop_unsupported_limits
from workers.docker.rules.container import format_container_name
from workers.docker.rules.documents import HostConfig, NewContainer, NewMount
from workers.docker.streams import iter_frames
from workers.executors.base import EXECUTOR, LABEL, Cause, ExecutorError
from workers.firewall import rules
from workers.images.base import ProgramImage

IMAGE: Final = ProgramImage(
    "dms.local/firewall:1",
    {"nft": "nftables", "ip": "iproute2", "sh": "dash", "sleep": "coreutils", "cat": "coreutils"},
)
KIND: Final = "firewall"
RAM_BYTES: Final = 128 << 20
MARK: Final = "/dev/shm/tampered"
LISTINGS: Final = "ip -o -4 address && ip -o -4 route && { cat /etc/resolv.conf || :; }"
# The loop of the rules before ends first, or it would take the new table for a damaged one.
# `learn` trusts no listing without rules, or of one table of two: another program may act right after a load.
LOAD: Final = """
put() {{ printf %s "$1" | nft -f -; }}
list() {{ nft --stateless list table $1 {table}; }}
show() {{ list inet || {{ list ip && list ip6; }}; }}
learn() {{ listed=$(show) || listed=; case $listed in *"goto guest"*) ;; *) listed= ;; esac; }}
keep() {{
    listed=; [ $1 != 0 ] || learn
    while sleep {every_s}; do
        [ -n "$listed" ] && [ "$(show)" = "$listed" ] || {{ echo >{mark}; put "$kept" && learn; }}
    done
}}
[ -z "$loop" ] || kill $loop
loop=
for new in {rulesets}; do
    reason=$(put "$new" 2>&1); code=$?
    [ $code != 0 ] || {{ kept=$new; break; }}
done
printf %s "$reason"
[ -z "$kept" ] || {{ keep $code >/dev/null 2>&1 & loop=$!; }}
[ $code = 0 ]"""

CHUNK_BYTES: Final = 1 << 16
PIPES: Final = ("asked", "said")


class WatchdogCommandError(ExecutorError):
    """The watchdog answers, and a command has failed."""


def build_firewall_container(
    engine: Engine, node_did: str, image: str, command: list[str], **host: Unpack[HostConfig]
) -> NewContainer:
    """Return the engine's document of a container of the firewall, which has no rights but those in `host`."""
    engine.client()
    # A sandbox such as gVisor has a network stack of its own.
    runtime: HostConfig = {"Runtime": "runc"} if engine.runtimes[:1] == ("runsc",) else {}
    rights: HostConfig = {"CapDrop": [ALL], "SecurityOpt": [NO_NEW], "ReadonlyRootfs": True}
    spec: NewContainer = {
        "Image": image,
        "Cmd": command,
        "StopSignal": "SIGKILL",
        "Labels": {f"{LABEL}.node": node_did, EXECUTOR: KIND},
        "HostConfig": {"Memory": RAM_BYTES, **rights, **runtime, **host},
    }
    return drop_unsupported_limits(spec, engine.lacks)


class Watchdog:
    """The watchdog of one node. Its callers take turns, and turn the SDK's exceptions into their own."""

    def __init__(self, engine: Engine, node_did: str, home: Path) -> None:
        self._engine = engine
        self._node_did = node_did
        self._image_lock = home / "run" / "base-image.lock"
        self._pipes = home / "run" / "firewall-pipes"
        self._name = format_container_name(node_did, KIND)

    def read_run_id(self) -> str:
        """Return what tells this run of the watchdog from all others; "" if it does not run.

        A restart of the machine takes the table, and ends the shift.
        """
        with suppress(NotFound):
            container = self._engine.client().inspect_container(self._name)
            if container["State"].get("Running"):
                return f"{container['Id']} {container['State']['StartedAt']}"
        return ""

    def ensure_running(self) -> str:
        """Start the watchdog unless it runs, and return its shift."""
        if run_id := self.read_run_id():
            return run_id
        self._remove()
        if missing := IMAGE.list_missing_packages():
            raise WatchdogCommandError(
                Cause.START_FAILED, f"this machine lacks the package {' and '.join(missing)}"
            )
        client = self._engine.client()
        host: HostConfig = {"NetworkMode": "host", "CapAdd": ["NET_ADMIN"], "LogConfig": {"Type": "none"}}
        spec = build_firewall_container(self._engine, self._node_did, IMAGE.reference, ["sh"], **host)
        spec = (
            attach_named_pipes(spec, self._pipes)
            if self._engine.traits.podman
            else spec | {"OpenStdin": True}
        )
        IMAGE.ensure(self._engine, self._image_lock)
        client.start(client.create_container_from_config(spec, name=self._name)["Id"])  # type: ignore[no-untyped-call]
        return self.read_run_id()

    def read_network_listings(self) -> str:
        """Return the addresses, routes and name servers of the engine's machine."""
        return self._run_script(LISTINGS)

    def load(self, rulesets: Iterable[str]) -> None:
        """Load the first ruleset that the kernel accepts, and keep it loaded."""
        self._run_script(
            LOAD.format(
                table=rules.format_table_name(self._node_did),
                every_s=NUMBERS.firewall_keep_s,
                mark=MARK,
                rulesets=shlex.join(rulesets),
            )
        )

    def unlatch(self, bridges: Iterable[rules.GuardedBridge]) -> None:
        """Give bridges their gateway addresses. A bridge may have gone meanwhile."""
        commands = (
            ["ip", "address", "replace", bridge.gateway, "dev", bridge.interface] for bridge in bridges
        )
        if script := "\n".join(map(shlex.join, commands)):
            self._run_script(f"{script}\n:")

    def saw_tampering(self) -> bool:
        """Say whether another program has removed or changed the table since the last call."""
        return bool(self._run_script(f"[ ! -s {MARK} ] || echo yes; : >{MARK}").strip())

    def count_refused_packets(self) -> int:
        """Return the packets that the table has refused to the proof's bridge since it was loaded."""
        counter = f"{rules.format_table_name(self._node_did)} {rules.COUNTER}"
        output = self._run_script(
            f"nft list counter inet {counter} 2>/dev/null || nft list counter ip {counter}"
        )
        return sum(map(int, re.findall(r"packets (\d+)", output)))

    def tear_down(self) -> None:
        """Remove the table, and then the watchdog."""
        removal = shlex.quote(rules.render_table_removal(self._node_did))
        with suppress(WatchdogCommandError):  # then this machine has never had the table
            self.ensure_running()
            self._run_script(f'[ -z "$loop" ] || kill $loop; loop=; printf %s {removal} | nft -f -')
        self._remove()

    def _remove(self) -> None:
        with suppress(NotFound):
            self._engine.client().remove_container(self._name, force=True)

    def _run_script(self, script: str) -> str:
        """Run a script in the watchdog's shell, and return its output."""
        token = uuid.uuid4().hex
        # The shell may still print the answer to a caller that was killed.
        response_pattern = re.compile(rf"<{token}\n(.*)\n{token}>(\d+)\n".encode(), re.DOTALL)
        request = f"\necho '<{token}'; {{ {script}\n}} </dev/null 2>&1; printf '\\n{token}>%s\\n' $?\n"
        if self._engine.traits.podman:
            chunks = send_through_pipes(self._pipes, request.encode())
        else:
            chunks = send_through_engine(self._engine, self._name, request.encode())
        received, match = b"", None
        with closing(chunks), suppress(OSError):
            for data in chunks:
                received += data
                if match := response_pattern.search(received):
                    break
        if match is None:
            self._remove()  # half a script of a killed caller blocks the shell; the table stays
            raise ExecutorError(Cause.START_FAILED, "its container does not answer", transient=True)
        output = match[1].decode(errors="replace")
        if int(match[2]):
            reason = output.strip().partition("\n")[0].rpartition("Error: ")[2]
            raise WatchdogCommandError(
                Cause.START_FAILED, f"the kernel refuses the rules: {reason or 'it gives no reason'}"
            )
        return output


def send_through_engine(engine: Engine, container: str, script: bytes) -> Generator[bytes]:
    """Use the container's own input and output. OSError after a long silence."""
    path = f"/containers/{container}/attach?stream=1&stdin=1&stdout=1"
    connection, buffered = open_hijacked_stream(engine, path, {})
    with connection:
        connection.settimeout(NUMBERS.firewall_answer_s)
        connection.sendall(script)
        for _, data in iter_frames(chain([buffered], iter(lambda: connection.recv(CHUNK_BYTES), b""))):
            yield data


def attach_named_pipes(document: NewContainer, folder: Path) -> NewContainer:
    """Make named pipes in a folder, and return the document of a shell that uses them.

    Podman closes the input of a container for good when the first caller leaves.
    """
    folder.mkdir(mode=0o700, parents=True, exist_ok=True)
    for pipe in (folder / name for name in PIPES):
        pipe.unlink(missing_ok=True)
        os.mkfifo(pipe)
        pipe.chmod(0o666)  # the shell is another user; only the site can enter the folder
    mounts: list[NewMount] = [
        {"Type": "bind", "Source": str(folder / name), "Target": f"/tmp/{name}"} for name in PIPES
    ]
    host = document["HostConfig"] | {"Mounts": mounts, "SecurityOpt": [NO_NEW, "label=disable"]}
    return document | {"Cmd": ["sh", "-c", "exec sh <>/tmp/asked 1<>/tmp/said"], "HostConfig": host}


def send_through_pipes(folder: Path, script: bytes) -> Generator[bytes]:
    """Use the pipes of `attach_named_pipes`. It ends after a long silence."""
    with ExitStack() as stack:
        request_pipe, response_pipe = (
            stack.enter_context(FileIO(os.open(folder / name, os.O_RDWR | os.O_NONBLOCK), "r+"))
            for name in PIPES
        )
        poll = select.poll()
        poll.register(response_pipe, select.POLLIN)
        poll.register(request_pipe, select.POLLOUT)
        while ready := dict(poll.poll(1000 * NUMBERS.firewall_answer_s)):
            if request_pipe.fileno() in ready and not (script := script[request_pipe.write(script) or 0 :]):
                poll.unregister(request_pipe)
            if response_pipe.fileno() in ready:
                yield response_pipe.read(CHUNK_BYTES) or b""
