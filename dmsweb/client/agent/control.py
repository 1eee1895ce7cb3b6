"""The commands' side of the agent: starts it, makes sure that it is this user's, and asks it.

The agent listens on a TCP port of the loopback, because Python on Windows has no Unix sockets. Other users can connect
to that port, and can take it over once the agent has ended. So both sides prove that they can read `ADDRESS_FILE`:

    command: a random challenge
    agent:   its HMAC under the secret
    command: an `AgentRequest` with the secret, as JSON after its length
"""

import hmac
import json
import os
import socket
import sys
import threading
import time
from dataclasses import asdict, dataclass
from typing import Final, Literal
lazy import subprocess

from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal
from dmsweb.home import Home

FOLDER: Final = "agent"
ADDRESS_FILE: Final = "address.json"
LOG_FILE: Final = "agent.log"
SERVER_MODULE: Final = "dmsweb.client.agent.server"
LOOPBACK: Final = "127.0.0.1"
CHALLENGE_BYTES: Final = 16
LENGTH_BYTES: Final = 2
HANDSHAKE_TIMEOUT_S: Final = 5.0
START_TIMEOUT_S: Final = 30.0
POLL_S: Final = 0.01


@dataclass(frozen=True, slots=True)
class AgentRequest:
    """A request about the site with this `name` and `endpoint`. After `tunnel`, the connection leads to the site."""

    action: Literal["tunnel", "dashboard", "status", "stop"]
    name: str = ""
    endpoint: str = ""
    login_path: str = ""
    secret: str = ""


@dataclass(frozen=True, slots=True)
class RouteStatus:
    """Whether the agent has reached a relay, and its `path` to one site: direct, relayed, or empty for none."""

    has_relay: bool
    path: str
    rtt_ms: int


def sign_challenge(secret: str, challenge: bytes) -> bytes:
    """Return the agent's proof that it knows the secret."""
    return hmac.digest(secret.encode(), challenge, "sha256")


def open_tunnel(home: Home, name: str, endpoint: str) -> socket.socket:
    """Return a socket for one HTTP request or WebSocket to a site. Raise Refusal if the agent cannot run."""
    return _send_request(home, AgentRequest("tunnel", name, endpoint))


def request_dashboard_link(home: Home, site_name: str, login_path: str) -> str:
    """Return the address at which a browser gets a site's dashboard, and is logged in by `login_path`."""
    return _read_line(_send_request(home, AgentRequest("dashboard", site_name, login_path=login_path)))


def request_route_status(home: Home, name: str, endpoint: str) -> RouteStatus:
    """Let the agent connect to a site, and return how far it gets."""
    return RouteStatus(**json.loads(_read_line(_send_request(home, AgentRequest("status", name, endpoint)))))


def stop_agent(home: Home) -> None:
    """End the agent if it runs, with all its connections."""
    if agent := _try_request(home, AgentRequest("stop")):
        with agent:
            agent.recv(1)


def _read_line(agent: socket.socket) -> str:
    agent.settimeout(START_TIMEOUT_S)
    with agent, agent.makefile(encoding="utf-8") as lines:
        return lines.readline().rstrip("\n")


def _send_request(home: Home, request: AgentRequest) -> socket.socket:
    """Send a request to the agent, and start it first if none runs."""
    if agent := _try_request(home, request):
        return agent
    log = home.path(FOLDER, LOG_FILE)
    try:
        if agent := _start_agent_and_send(home, request):
            return agent
        reason = log.read_text(encoding="utf-8", errors="replace").strip().rpartition("\n")[2]
    except OSError as error:  # the caller would take it for a broken connection, and try again
        reason = str(error)
    raise Refusal(
        "agent_failed",
        f"this computer cannot connect to other homes: {reason or 'its agent does not start'}",
        status=500,
        hint=f"`{DMS} machines connection` shows its settings, and {log} has the details",
    )


def _start_agent_and_send(home: Home, request: AgentRequest) -> socket.socket | None:
    deadline = time.monotonic() + START_TIMEOUT_S
    process = _start_agent(home)
    while time.monotonic() < deadline and not process.returncode:
        if agent := _try_request(home, request):
            return agent
        # Another agent had the lock. If that one was about to end, nobody has taken its place.
        if process.returncode == 0:
            process = _start_agent(home)
        time.sleep(POLL_S)
    return None


def _try_request(home: Home, request: AgentRequest) -> socket.socket | None:
    """Send a request to the running agent. Return None if there is none, or if somebody else has its port."""
    try:
        address = json.loads(home.path(FOLDER, ADDRESS_FILE).read_bytes())
        agent = socket.create_connection((LOOPBACK, address["port"]), HANDSHAKE_TIMEOUT_S)
    except OSError, ValueError:
        return None
    challenge = os.urandom(CHALLENGE_BYTES)
    proof = sign_challenge(address["secret"], challenge)
    try:
        agent.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        agent.sendall(challenge)
        if hmac.compare_digest(agent.recv(len(proof)), proof):
            document = json.dumps(asdict(request) | {"secret": address["secret"]}).encode()
            agent.sendall(len(document).to_bytes(LENGTH_BYTES) + document)
            return agent
    except OSError:
        pass
    agent.close()
    return None


def _start_agent(home: Home) -> subprocess.Popen[bytes]:
    home.path(FOLDER).mkdir(mode=0o700, exist_ok=True)
    with home.path(FOLDER, LOG_FILE).open("wb") as log:
        process = subprocess.Popen(
            [sys.executable, "-P", "-m", SERVER_MODULE, str(home.root)],
            stdin=subprocess.DEVNULL,
            stdout=log,
            stderr=log,
            cwd=home.root,
            start_new_session=True,  # it outlives the terminal and its Ctrl-C
        )
    # This sets `returncode`, and leaves no zombie in a program that outlives the agent.
    threading.Thread(target=process.wait, name="agent", daemon=True).start()
    return process
