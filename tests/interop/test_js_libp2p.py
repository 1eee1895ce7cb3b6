"""js-libp2p from npm, in a process of its own, against a real site: identify, ping, our hello, and a score."""

import base64
import functools
import json
import os
import queue
import subprocess
import threading
import time
from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import pytest

pytest.importorskip("libp2p")

from capabilities.key.rules.keys import PrivateKey
from dmsweb.launch.assets import npm_ci
from node.actors.rules.envelope import Envelope, compose_envelope
from node.actors.rules.handle import EMPTY, Handle
from tests.support.node.p2p_hosts import RunningHost, make_broadcast_token, run_hosts
from tests.support.services import wait_for
from tests.support.site import ROOT, Site, running_site

pytestmark = pytest.mark.xdist_group("libp2p")
HERE = Path(__file__).parent / "js"
HELLO = "/nunet/hello"
STRANGER = PrivateKey.generate()


@dataclass
class Js:
    """The peer's process; `events`: what it has said that was no answer."""

    process: subprocess.Popen[str]
    peer_id: str = ""
    events: list[dict[str, Any]] = field(default_factory=list)
    answers: queue.Queue[dict[str, Any]] = field(default_factory=queue.Queue)
    number: int = 0

    def read(self) -> None:
        for line in self.process.stdout or ():
            said = json.loads(line)
            if said["event"] in ("done", "failed"):
                self.answers.put(said)
            else:
                self.events.append(said)

    def do(self, what: str, **more: Any) -> dict[str, Any]:
        self.number += 1
        assert self.process.stdin
        self.process.stdin.write(json.dumps({"do": what, "number": self.number, **more}) + "\n")
        self.process.stdin.flush()
        answer = self.answers.get(timeout=30)
        assert (answer["event"], answer["number"]) == ("done", self.number), answer
        return answer

    def publish(self, data: bytes) -> None:
        self.do("publish", topic=HELLO, data=base64.b64encode(data).decode())

    def messages(self) -> list[bytes]:
        return [base64.b64decode(one["data"]) for one in self.events if one["event"] == "message"]


@pytest.fixture(scope="module")
def js(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Js]:
    folder = tmp_path_factory.mktemp("js")
    npm_ci(ROOT, folder, HERE)
    (folder / "peer.mjs").write_text((HERE / "peer.mjs").read_text())
    process = subprocess.Popen(
        ["node", "peer.mjs"],
        cwd=folder,
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        stderr=(folder / "stderr").open("w"),
        text=True,
        env={**os.environ, "NODE_ENV": "production"},
    )
    peer = Js(process)
    threading.Thread(target=peer.read, daemon=True).start()
    try:
        wait_for(lambda: peer.events, timeout_s=30, what=(folder / "stderr").read_text() or "js-libp2p")
        peer.peer_id = peer.events[0]["peer"]
        yield peer
    finally:
        process.kill()
        process.wait()


def addresses(site: Site) -> list[str]:
    found = site.json("peers", "self")["Network"]["addresses"]
    return [str(one) for one in found]


@pytest.fixture(scope="module")
def site() -> Iterator[Site]:
    settings = {"DMS_P2P": "on", "DMS_P2P_MDNS": "off", "DMS_P2P_GOSSIP_HELLO_S": "2"}
    with running_site(settings) as found:
        wait_for(functools.partial(addresses, found), timeout_s=30, what="the libp2p host")
        yield found


@pytest.fixture(scope="module")
def other(site: Site) -> Iterator[RunningHost]:
    """Somebody beyond the site, whom js-libp2p does not know."""
    with run_hosts() as make:
        found = make(bootstrap=(addresses(site)[0],))
        wait_for(lambda: found.peers(), timeout_s=20, what="the site")
        yield found


def envelope(**changes: Any) -> Envelope:
    values: dict[str, Any] = {"behavior": "/broadcast/hello", "topic": HELLO} | changes
    return compose_envelope(
        to=EMPTY,
        sender=Handle.from_key(STRANGER.public),
        payload={"n": time.time_ns()},
        nonce=time.time_ns(),
        now_ns=time.time_ns(),
        timeout_s=60.0,
        capabilities=make_broadcast_token(STRANGER),
        **values,
    ).sign(STRANGER)


def test_js_libp2p_connects_identifies_and_pings(js: Js, site: Site) -> None:
    address = addresses(site)[0]
    js.do("dial", address=address)
    wait_for(lambda: [one for one in js.events if one["event"] == "identified"], what="identify")
    (seen, *_) = [one for one in js.events if one["event"] == "identified"]
    assert seen["peer"] == site.document["peer_id"]
    assert {
        "/ipfs/ping/1.0.0",
        "/ipfs/id/1.0.0",
        "/meshsub/1.1.0",
        "/nunet/kad/1.0.0",
        "actor/root/messages/0.0.1",
    } <= set(seen["protocols"])
    assert js.do("ping", address=address)["ms"] < 1000


def test_js_libp2p_receives_the_hello_broadcast(js: Js, site: Site) -> None:
    js.do("dial", address=addresses(site)[0])
    js.do("subscribe", topic=HELLO)
    wait_for(lambda: js.messages(), timeout_s=30, what="a hello")
    hello = Envelope.parse(js.messages()[0])
    hello.verify()
    assert (hello.sender.did, hello.behavior) == (site.document["did"], "/broadcast/hello")
    payload = hello.payload()
    assert isinstance(payload, dict)
    assert payload["Record"]["addresses"]


def test_js_gossip_is_relayed_and_forged_messages_lower_its_score(
    js: Js, site: Site, other: RunningHost
) -> None:
    js.do("dial", address=addresses(site)[0])
    js.do("subscribe", topic=HELLO)
    peer = site.document["peer_id"]
    wait_for(lambda: peer in js.do("subscribers", topic=HELLO)["peers"], timeout_s=20, what="its mesh")

    def scored() -> dict[str, Any]:
        found = site.json("peers", "score")["Score"].get(js.peer_id)
        return dict(found) if found else {}

    sent: list[bytes] = []

    def relayed() -> bool:
        # Another one each time: who is in whose mesh settles within some heartbeats.
        sent.append(envelope().to_json())
        js.publish(sent[-1])
        return any(one in other.gossiped for one in sent)

    wait_for(relayed, timeout_s=20, what="a relayed message")
    assert scored()["Score"] == 0

    forged = envelope().to_json().replace(b'"nonce":', b'"nonce":1')
    js.publish(forged)
    wait_for(lambda: scored().get("Score", 0) < 0, timeout_s=20, what="the score")
    assert scored()["Reasons"][0]["deed"] == "invalid"
    after = envelope().to_json()
    js.publish(after)
    wait_for(lambda: after in other.gossiped, timeout_s=20, what="a later message")
    assert forged not in other.gossiped
