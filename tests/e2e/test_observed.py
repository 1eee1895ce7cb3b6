"""One submission is followed from the request through the worker; lines go to a collector; figures are told."""

import json
from collections.abc import Iterator
from typing import Any

import httpx
import pytest

from tests.support.collector import run_collector
from tests.support.elastic import run_elastic
from tests.support.envelopes import make_rest_client
from tests.support.live.operations import (
    PATIENCE_S,
    deploy,
    make_ensemble,
    onboard_when_free,
    shut_down,
    wait_for_status,
)
from tests.support.services import wait_for
from tests.support.site import Site, running_site

pytestmark = pytest.mark.timeout(240)


@pytest.fixture(scope="module")
def observed() -> Iterator[Site]:
    with running_site({"DMS_LOGGER_LOOK_S": "0.5"}) as site:
        onboard_when_free(site)
        yield site


def lines(site: Site, process: str) -> list[dict[str, Any]]:
    return [json.loads(line) for line in site.log(process).splitlines() if line.startswith("{")]


def complete(site: Site) -> None:
    """Have a task done."""
    wait_for_status(site, deploy(site, make_ensemble("true", kind="task", executor="process")), "Completed")


def test_request_id_appears_in_the_logs_of_every_process(observed: Site) -> None:
    tree = json.dumps(make_ensemble("echo hi; sleep 600", executor="process"))
    with make_rest_client(observed, observed.token) as http:
        answer = http.post(
            "/dms/node/deployment/new", json={"Ensemble": tree}, headers={"X-Request-ID": "follow-me"}
        )
    assert answer.headers["X-Request-ID"] == "follow-me"
    key = answer.json()["EnsembleID"]
    wait_for_status(observed, key, "Running")
    mine = {
        process: [line for line in lines(observed, process) if line.get("request") == "follow-me"]
        for process in ("web", "worker")
    }
    assert any(line["message"].startswith("/dms/node/deployment/new allowed") for line in mine["web"])
    moves = [line for line in mine["worker"] if line.get("deployment") == key]
    assert any("-> Running" in line["message"] for line in moves), mine["worker"]
    did = observed.json("status")["did"]
    assert {line["node"] for line in moves} == {did}
    assert {line["process"] for line in moves} == {"worker"}
    with make_rest_client(observed, observed.token) as http:
        odd = http.get("/nodes/", headers={"X-Request-ID": "no good\tat all"})
    assert len(odd.headers["X-Request-ID"]) == 32
    shut_down(observed, key)


def test_logs_of_all_processes_reach_a_collector(observed: Site) -> None:
    with run_collector() as target:
        observed.cli("logger", "--otlp", target.url, "--interval", "1", "--api-key", "k", "--level", "info")

        def has_lines_of_both() -> bool:
            complete(observed)
            return {"web", "worker"} <= {
                attribute["value"]["stringValue"]
                for record in target.records
                for attribute in record["resource"]["attributes"]
                if attribute["key"] == "dms.process"
            }

        wait_for(has_lines_of_both, timeout_s=PATIENCE_S, what="lines of both", every_s=0.5)
    # The collector is gone, and work goes on.
    complete(observed)
    assert observed.json("logger")["api_key"] == "(set)"
    observed.cli("logger", "--otlp", "", "--level", "info")


def test_trace_has_spans_for_the_behavior_its_tasks_and_the_executor(observed: Site) -> None:
    with run_collector() as apm, run_elastic() as index:
        observed.cli("logger", "--otlp", f"{apm.url}/v1/traces", "--elastic", index.url, "--interval", "1")

        def find_complete_traces() -> set[str]:
            complete(observed)
            roots = [span for span in apm.spans if span.name == "/dms/node/deployment/new"]
            return {
                root.trace
                for root in roots
                if {"web", "worker"} <= {span.process for span in apm.spans if span.trace == root.trace}
                and any(
                    span.name == "executor.process.start" for span in apm.spans if span.trace == root.trace
                )
            }

        key, *_ = wait_for(
            find_complete_traces, timeout_s=PATIENCE_S, what="a deployment's trace", every_s=0.5
        )
        spans = {span.key: span for span in apm.spans if span.trace == key}
        start = next(span for span in spans.values() if span.name == "executor.process.start")
        assert spans[start.parent].name == "allocation_start"
        assert start.members["dms.allocation"]
        assert not any(span.failed for span in spans.values())
        wait_for(lambda: index.messages, what="lines, which go elsewhere")
        assert not apm.records
        observed.cli("logger", "--elastic", "")
        observed.cli("logger", "--otlp", "")


def test_metrics_cover_all_processes_and_require_authorization(observed: Site) -> None:
    def figures() -> dict[str, float]:
        answer = httpx.get(
            f"{observed.url}/metrics",
            headers={"Authorization": f"Bearer {observed.token}"},
            timeout=30,
            trust_env=False,
        )
        assert answer.status_code == 200, answer.text
        assert answer.headers["Content-Type"].startswith("text/plain")
        found = {}
        for line in answer.text.splitlines():
            if line and not line.startswith("#"):
                name, _, value = line.rpartition(" ")
                found[name] = float(value)
        return found

    assert httpx.get(f"{observed.url}/metrics", timeout=30, trust_env=False).status_code == 401
    complete(observed)
    site = figures()
    assert site['dms_cores{state="onboarded"}'] == 1.0
    assert site['dms_deployments{status="Completed"}'] >= 1
    assert site['dms_invocations_total{behavior="/dms/node/deployment/new",outcome="allowed"}'] >= 1
    # Counted in the worker, told by the web process.
    wait_for(
        lambda: (
            figures().get('dms_tasks_total{outcome="success",task="workers.tasks.execute.sweep"}', 0) >= 1
        ),
        timeout_s=PATIENCE_S,
        what="the worker's tasks",
    )
    stranger = observed.cli("people", "add", "stranger").returncode
    assert stranger == 0
    token = observed.json("people", "token", "stranger")["token"]
    refused = httpx.get(
        f"{observed.url}/metrics", headers={"Authorization": f"Bearer {token}"}, timeout=30, trust_env=False
    )
    assert (refused.status_code, refused.json()["capability"]) == (403, "/dms/node/metrics/get")
