"""A page offers to open a port as soon as it speaks HTTP, however long its service needs for that."""

import asyncio
from dataclasses import replace

import pytest

from capabilities.config.numbers import NUMBERS
from deployments.addresses import probes
from deployments.models import Allocation
from deployments.worker_interfaces import WORKER_INTERFACES, OpenFailedError
from tests.support.services import wait_for

pytestmark = pytest.mark.ci

HTTP, SILENT = b"HTTP/1.1 200 OK\r\n\r\n", b""
ROW = Allocation(id="d_here.web", deployment_id="d", status="running", type="service", exposed="8080")


class Service:
    """A port on loopback that gives these answers in turn. A text is the reason why no connection comes about."""

    def __init__(self, answers):
        self.answers = list(answers)
        self.closed = 0

    async def open(self, allocation_id, port, factory, host=""):
        answer = self.answers.pop(0) if len(self.answers) > 1 else self.answers[0]
        if isinstance(answer, str):
            raise OpenFailedError(answer, answer)

        async def serve(reader, writer):
            server.close()
            writer.write(answer)
            await reader.read()
            writer.close()
            self.closed += 1

        server = await asyncio.start_server(serve, "127.0.0.1", 0)
        return await asyncio.get_running_loop().create_connection(factory, *server.sockets[0].getsockname())


@pytest.fixture
def probed(monkeypatch):
    asking = probes.HttpPortProber()
    monkeypatch.setattr(probes, "publish_live_update", lambda group: None)

    def begin(*answers, **numbers):
        service = Service(answers)
        monkeypatch.setattr(WORKER_INTERFACES, "connections", service)
        monkeypatch.setattr(probes, "NUMBERS", replace(NUMBERS, **numbers))
        return service, lambda: asking.list_http_ports([ROW])[ROW.pk]

    yield begin
    wait_for(lambda: not asyncio.all_tasks(asking._loop), what="the end of the probe")
    asking._loop.call_soon_threadsafe(asking._loop.stop)


@pytest.mark.parametrize("first", ["port_closed", "no_answer", "unreachable", "node_away"])
def test_unreachable_port_is_probed_again(probed, first):
    _, ports = probed(first, HTTP)
    assert wait_for(ports, what="the button") == [8080]


def test_server_that_listens_while_loading_is_probed_again(probed):
    service, ports = probed(SILENT, HTTP, probe_answer_s=0.2)
    assert wait_for(ports, what="the button") == [8080]
    wait_for(lambda: service.closed >= 2, what="the end of both connections")


def test_http_service_that_starts_after_the_probe_gave_up_is_still_detected(probed):
    _, ports = probed("port_closed", HTTP, probe_s=0.3)
    assert wait_for(ports, what="the button") == [8080]


def test_non_http_port_is_probed_only_once(probed):
    service, ports = probed(b"220 mail\r\n", HTTP)
    wait_for(lambda: ports() or service.closed, what="its answer")
    assert (ports(), service.answers, service.closed) == ([], [HTTP], 1)


def test_other_process_reuses_the_probe_result(probed):
    _, ports = probed(HTTP)
    wait_for(ports, what="the button")
    assert probes.HttpPortProber().list_http_ports([ROW]) == {ROW.pk: [8080]}
