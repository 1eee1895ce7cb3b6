"""Which trace the work for a deployment joins, what bounds it, and what a site takes from another site's message."""

import json
import threading
from collections.abc import Iterator
from dataclasses import replace
from datetime import timedelta

import pytest
from django.utils import timezone
from hypothesis import given
from hypothesis import strategies as st

from capabilities.config.numbers import NUMBERS
from deployments.engine.advance import deployment_advance
from deployments.models import Deployment
from deployments.monitoring.tracing import trace_deployment
from node.actors.actor import get_local_actor
from node.actors.invocation import receive
from node.actors.rules.envelope import Envelope
from node.logger.rules import spans
from node.logger.rules.settings import LoggerConfig
from node.logger.rules.spans import TRACES, carried, keep_current_span
from node.logger.rules.traceparent import TRACEPARENT_LENGTH, extract_trace_id, sanitize_traceparent
from tests.support.collector import Collector, Span, run_collector
from tests.support.deployments.factories import (
    make_allocation,
    make_ensemble,
    make_node,
    make_owner,
    submit_ensemble,
)
from tests.support.node.messaging import LocalSite, Sender, parse_reply
from tests.support.services import wait_for

signed = pytest.mark.django_db(transaction=True, databases=["default", "nonces"])
PARENT = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01"


@pytest.fixture
def apm() -> Iterator[Collector]:
    with run_collector() as made:
        TRACES.configure(LoggerConfig(apm_url=made.url, interval_s=1))
        yield made
        TRACES.configure(LoggerConfig())
        # Without its collector, the exporter would keep connecting during later tests.
        for thread in threading.enumerate():
            if thread.name == "traces-end":
                thread.join()


def sent(apm: Collector) -> list[Span]:
    """End the tracing, and return all spans."""
    with TRACES.span("last", start=True):
        pass
    TRACES.configure(LoggerConfig())
    wait_for(lambda: apm.spans and apm.spans[-1].name == "last", what="the spans")
    return apm.spans[:-1]


def submitted() -> Deployment:
    node, owner = make_node(), make_owner()
    with TRACES.span("submission", start=True):
        return submit_ensemble(node, owner, make_ensemble({"one": make_allocation()}))


def test_a_sweep_continues_the_trace_and_its_idle_steps_add_nothing(db: None, apm: Collector) -> None:
    deployment = submitted()
    for _ in range(5):
        deployment_advance(deployment.pk)
    submission, step = sent(apm)
    assert (step.name, step.trace, step.parent) == ("deployment_advance", submission.trace, submission.key)
    assert step.events[-1] == "Provisioning"
    assert submission.members["dms.deployment"] == step.members["dms.deployment"] == deployment.pk


def test_step_caused_by_another_call_joins_the_deployment_trace_with_a_link(db: None, apm: Collector) -> None:
    deployment = submitted()
    with TRACES.span("other", start=True):
        deployment_advance(deployment.pk)
    submission, step, other = sent(apm)
    assert (step.trace, step.links) == (submission.trace, [other.trace])
    assert "dms.deployment" not in other.members


def test_trace_of_an_old_deployment_gets_no_more_spans(db: None, apm: Collector) -> None:
    deployment = submitted()
    Deployment.objects.update(created_at=timezone.now() - timedelta(seconds=NUMBERS.trace_follow_s + 1))
    with trace_deployment("late", deployment.pk):
        keep_current_span()
    assert [span.name for span in sent(apm)] == ["submission"]


def test_a_full_trace_takes_no_more_spans_and_a_call_begins_another(apm: Collector, monkeypatch) -> None:
    monkeypatch.setattr(spans, "NUMBERS", replace(NUMBERS, trace_spans_max=3))
    with TRACES.span("first", start=True):
        within = carried()
    for _ in range(10):
        with TRACES.span("task", within=within):
            pass
    with TRACES.span("call", start=True, within=within):
        pass
    *full, call = sent(apm)
    assert [span.trace for span in full] == [extract_trace_id(within)] * 3
    assert (call.name, call.parent) == ("call", "")


def test_following_a_trace_makes_no_query_when_tracing_is_off(db: None, django_assert_num_queries) -> None:
    deployment = submitted()
    assert deployment.trace == ""
    with django_assert_num_queries(0), trace_deployment("step", deployment.pk):
        assert carried() == ""


def deliver(here: LocalSite, sender: Sender, path: str, **members: object) -> dict[str, object]:
    document = sender.message(here.handle, path, {}).document() | members
    return parse_reply(receive(json.dumps(document).encode()))


@signed
def test_only_an_allowed_message_with_a_recorded_parent_chooses_the_trace(
    here: LocalSite, apm: Collector
) -> None:
    known = Sender().trusted()
    assert "not_authorized" in str(deliver(here, Sender(), "/test/who", traceparent=PARENT))
    deliver(here, known, "/public/status", traceparent=PARENT)
    for odd in (f"{PARENT[:-1]}0", f"{PARENT}\n", PARENT * 1000, 7, {"a": 1}):
        assert deliver(here, known, "/test/who", traceparent=odd) == {"Text": known.did}
    deliver(here, known, "/test/who", traceparent=PARENT, tracestate="a=b", baggage="c=d")
    *own, joined = sent(apm)
    assert [span.parent for span in own] == [""] * 6
    assert f"00-{joined.trace}-{joined.parent}-01" == PARENT


@signed
def test_another_site_cannot_switch_traces_on(here: LocalSite) -> None:
    with TRACES.span("call", start=True, within=PARENT):
        assert b"traceparent" not in get_local_actor().compose(here.handle, "/test/who", {}).to_json()


@signed
def test_signature_stays_valid_when_the_traceparent_is_dropped(here: LocalSite, apm: Collector) -> None:
    with TRACES.span("call", start=True):
        document = json.loads(get_local_actor().compose(here.handle, "/test/who", {}).to_json())
        assert document.pop("traceparent") == carried()
    assert Envelope.from_document(document).verify()


@given(st.integers(0, TRACEPARENT_LENGTH), st.integers(0, 2), st.text(max_size=3))
def test_a_damaged_traceparent_is_dropped_or_still_well_formed(at: int, cut: int, put: str) -> None:
    if taken := sanitize_traceparent(PARENT[:at] + put + PARENT[at + cut :]):
        assert [len(piece) for piece in taken.split("-")] == [2, 32, 16, 2]
        assert bytes.fromhex(taken.replace("-", ""))[-1] & 1
