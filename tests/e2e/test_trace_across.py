"""One trace follows a deployment from its submission to a container on another site, and back."""

from collections.abc import Iterator
from contextlib import ExitStack
from dataclasses import dataclass

import pytest

from tests.support.collector import Collector, Span, run_collector
from tests.support.live.operations import (
    PATIENCE_S,
    deploy,
    make_ensemble,
    onboard_when_free,
    remove_all_work,
    shut_down,
    wait_for_status,
)
from tests.support.rotation import rotate
from tests.support.services import wait_for
from tests.support.site import Site, running_site

pytestmark = pytest.mark.timeout(400)
SETTINGS = {"DMS_P2P": "on", "DMS_P2P_MDNS": "off", "DMS_LOGGER_LOOK_S": "0.2", "DMS_JOB_REPORT_S": "1"}
REPORT = "/dms/ensemble/{id}/report"
AT_ORCHESTRATOR = {"/dms/node/deployment/new", "deployment_advance", "ask /dms/deployment/request", REPORT}
AT_PROVIDER = {"/dms/deployment/request", "deployment_advance", "executor.docker.start", f"ask {REPORT}"}


@dataclass(frozen=True)
class Pair:
    """An orchestrator without resources, a provider, and the server to which both send their spans."""

    orchestrator: Site
    provider: Site
    apm: Collector

    def trace(self, deployment: str) -> list[Span]:
        """Return what has arrived of the trace of a submission."""
        spans = list(self.apm.spans)
        mine = [span for span in spans if span.members.get("dms.deployment") == deployment]
        roots = {span.trace for span in mine if span.name == "/dms/node/deployment/new"}
        return [span for span in spans if span.trace in roots]

    def whole(self, deployment: str, status: str) -> list[Span]:
        """Wait until the trace has both sites' work up to a status, and the parent of every span."""

        def look() -> list[Span] | None:
            spans = self.trace(deployment)
            for site, names in ((self.orchestrator, AT_ORCHESTRATOR), (self.provider, AT_PROVIDER)):
                own = [span for span in spans if span.node == site.document["did"]]
                if names - {span.name for span in own} or not any(status in span.events for span in own):
                    return None
            return spans if {span.parent for span in spans} <= {"", *(span.key for span in spans)} else None

        return wait_for(look, timeout_s=PATIENCE_S, what=f"the trace up to {status}")

    def talk_by(self, transport: str) -> None:
        """Have both sites use a transport: they keep the address that worked last."""
        for here, there in ((self.orchestrator, self.provider), (self.provider, self.orchestrator)):
            addresses = there.json("peers", "self")["listen_addr"].split(",")
            address = next(one for one in addresses if one.startswith("/") == (transport == "libp2p"))
            here.cli("actor", "cmd", "/public/status", "--dest", address)


@pytest.fixture(scope="module")
def pair(docker_client) -> Iterator[Pair]:
    with ExitStack() as stack:
        apm = stack.enter_context(run_collector())
        sites = [stack.enter_context(running_site(SETTINGS)) for _ in range(2)]
        for site in sites:
            stack.callback(remove_all_work, site)
            site.cli("logger", "--otlp", f"{apm.url}/v1/traces", "--interval", "1")
            wait_for(
                lambda site=site: site.json("peers", "self")["Network"]["state"] == "up",
                timeout_s=PATIENCE_S,
                what="the libp2p host",
            )
        onboard_when_free(sites[1])
        sites[0].cli("join", sites[1].json("invite", "--pool")["Link"], "--yes")
        yield Pair(sites[0], sites[1], apm)


@pytest.mark.parametrize("transport", rotate(["https", "libp2p"], 1, others=pytest.mark.soak))
def test_one_trace_has_the_work_of_both_sites_and_no_periodic_reports(pair: Pair, transport: str) -> None:
    pair.talk_by(transport)
    key = deploy(pair.orchestrator, make_ensemble("sleep 600"))
    wait_for_status(pair.orchestrator, key, "Running")
    spans = pair.whole(key, "Running")
    by_key = {span.key: span for span in spans}
    assert [span.name for span in spans if not span.parent] == ["/dms/node/deployment/new"]
    for span in spans:
        if span.parent and by_key[span.parent].node != span.node:
            assert (by_key[span.parent].name, by_key[span.parent].events) == (f"ask {span.name}", [transport])
        # A task may find nothing to do, and the list of a site's volumes is about no single deployment.
        if not span.name.startswith("workers.tasks.") and not span.name.endswith("/volume/list"):
            assert span.members.get("dms.deployment") == key, span

    def after_periodic_reports() -> int:
        """Return the size of the trace after three more reports, each of which begins a trace of its own."""

        def count() -> int:
            return sum(span.name == REPORT and not span.parent for span in list(pair.apm.spans))

        wanted = count() + 3
        wait_for(lambda: count() >= wanted, timeout_s=PATIENCE_S, what="periodic reports")
        return len(pair.trace(key))

    assert after_periodic_reports() == after_periodic_reports()
    shut_down(pair.orchestrator, key)
    assert "executor.docker.stop" in {span.name for span in pair.whole(key, "Completed")}
