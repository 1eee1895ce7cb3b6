"""Fake terminals behind the WebSocket of `exec`."""

import json
import queue
import threading
from types import SimpleNamespace

from tests.support.rows import create_instance_row
from tests.support.web.socket_client import PATIENCE_S


class FakeTerminal:
    """A terminal whose output the test puts in, and that notes what it is told."""

    handle = "played"

    def __init__(self):
        self.output: queue.Queue[object] = queue.Queue()
        self.told = []
        self.closed = threading.Event()
        self.stuck = threading.Event()

    def read(self):
        return self.output.get(timeout=PATIENCE_S)

    def write(self, data):
        self.told.append(data)

    def close_input(self):
        self.told.append("eof")

    def resize(self, rows, columns):
        self.told.append((rows, columns))

    def signal(self, name):
        self.told.append(name)

    def wait(self):
        return 3

    def close(self):
        self.closed.set()
        self.output.put(None)


class FakeTerminalSource:
    """A source of played terminals."""

    def __init__(self):
        self.opened = []
        self.ended = []
        self.alive = True
        self.fault = None

    def open(self, allocation_id, command):
        if self.fault:
            raise self.fault
        self.opened.append(SimpleNamespace(terminal=FakeTerminal(), command=command))
        return self.opened[-1].terminal

    def runs(self, allocation_id):
        return self.alive

    def end(self, allocation_id, handle):
        self.ended.append(handle)


def create_running_instance(people, name="bob"):
    made = people.deploy(name, status="Running")
    return create_instance_row(made, people.node, status="running", execution_id="x-1")


async def receive_message(communicator):
    """The next message: bytes, or a JSON document."""
    message = await communicator.receive_output(PATIENCE_S)
    if message["type"] == "websocket.close":
        return "closed"
    return message["bytes"] if message.get("bytes") is not None else json.loads(message["text"])
