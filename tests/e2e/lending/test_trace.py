"""One trace follows a deployment from its submission to a container on another site, and back."""

from collections.abc import Iterator
from dataclasses import dataclass
from functools import partial

import pytest

from tests.support.collector import Collector, Span, run_collector
from tests.support.live.operations import (
    PATIENCE_S,
    deploy,
    make_ensemble,
    shut_down,
    wait_for_status,
)
from tests.support.services import wait_for
from tests.support.site import Site

pytestmark = pytest.mark.xdist_group("lending")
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


@pytest.fixture
def pair(sites) -> Iterator[Pair]:
    with run_collector() as apm:
        for site in sites:
            site.cli("logger", "--otlp", f"{apm.url}/v1/traces", "--interval", "1")
        for site in sites:
            wait_for(partial(has_sent_spans, site, apm), timeout_s=PATIENCE_S, what="its first span")
        yield Pair(*sites, apm)
        for site in sites:
            site.cli("logger", "--otlp", "")


def has_sent_spans(site: Site, apm: Collector) -> bool:
    site.ask("/dms/node/peers/list")
    return any(span.node == site.document["did"] for span in list(apm.spans))


def test_one_trace_has_the_work_of_both_sites_and_no_periodic_reports(pair: Pair) -> None:
    key = deploy(pair.orchestrator, make_ensemble("trap exit TERM; sleep 600 & wait"))
    wait_for_status(pair.orchestrator, key, "Running")
    spans = pair.whole(key, "Running")
    by_key = {span.key: span for span in spans}
    assert [span.name for span in spans if not span.parent] == ["/dms/node/deployment/new"]
    for span in spans:
        if span.parent and by_key[span.parent].node != span.node:
            assert (by_key[span.parent].name, by_key[span.parent].events) == (f"ask {span.name}", ["https"])
        # A task may find nothing to do, and the list of a site's volumes is about no single deployment.
        if not span.name.startswith("workers.tasks.") and not span.name.endswith("/volume/list"):
            assert span.members.get("dms.deployment") == key, span

    def after_periodic_reports() -> int:
        """Return the size of the trace after two more reports, each of which begins a trace of its own."""

        def count() -> int:
            return sum(span.name == REPORT and not span.parent for span in list(pair.apm.spans))

        wanted = count() + 2
        wait_for(lambda: count() >= wanted, timeout_s=PATIENCE_S, what="periodic reports")
        return len(pair.trace(key))

    assert after_periodic_reports() == after_periodic_reports()
    shut_down(pair.orchestrator, key)
    assert "executor.docker.stop" in {span.name for span in pair.whole(key, "Completed")}
