"""Lines as JSON with ids; settings as a whole or not at all; a target that fails costs nobody anything."""

import json
import logging
import subprocess
import sys
from collections.abc import Iterator
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from capabilities.models import AuditEntry
from capabilities.rules.refusal import Refusal
from capabilities.services import add_root_anchor
from node.actors.invocation import invoke
from node.logger import services as logger
from node.logger.rules import context
from node.logger.rules import sender as sending
from node.logger.rules.lines import JsonLines, TextLines, extract_log_message
from node.logger.rules.sender import LogQueue, LogSender, build_batch_request, build_otlp_logs_request
from node.logger.rules.settings import LoggerConfig
from node.logger.rules.spans import Traces, carried
from node.models import LoggerSettings, Node, NodeEvent
from tests.support.collector import Collector, run_collector
from tests.support.node.hardware import make_node
from tests.support.services import wait_for

pytestmark = pytest.mark.ci


def record(message: str, *args: Any, **extra: Any) -> logging.LogRecord:
    made = logging.LogRecord("some.room", logging.INFO, __file__, 1, message, args, None)
    vars(made).update(extra)
    return made


@given(
    st.text(), st.dictionaries(st.sampled_from(["a", "b", "level"]), st.text() | st.integers() | st.none())
)
def test_log_line_is_one_json_object_for_any_message(message: str, extra: dict[str, Any]) -> None:
    with context.bind_log_ids(request="r1", allocation="a1"):
        line = JsonLines().format(record("%s", message, **extra))
    assert "\n" not in line
    found = json.loads(line)
    assert (found["level"], found["logger"], found["request"], found["allocation"]) == (
        "info",
        "some.room",
        "r1",
        "a1",
    )
    assert found["message"] == message
    assert extract_log_message(line) == message


def test_log_ids_apply_inside_the_block_and_in_called_functions() -> None:
    @context.with_log_id("deployment")
    def inner(key: str) -> dict[str, str]:
        return dict(context.get_log_ids())

    with context.bind_log_ids(request="r"):
        assert inner("d1") == {"request": "r", "deployment": "d1"}
        assert dict(context.get_log_ids()) == {"request": "r"}
        assert "[request=r]" in TextLines().format(record("hello"))
    assert not context.get_log_ids()
    with pytest.raises(ValueError, match="no log line has user"), context.bind_log_ids(user="x"):
        pass


def test_exception_is_included_in_its_log_line() -> None:
    try:
        raise OSError("the disk is full")
    except OSError as error:
        made = record("writing failed")
        made.exc_info = (OSError, error, error.__traceback__)
    line = JsonLines().format(made)
    assert "Traceback" in json.loads(line)["exception"]
    assert extract_log_message(line) == "writing failed: OSError: the disk is full"


@pytest.mark.parametrize(
    ("wanted", "paths"),
    [
        ({"level": "loud"}, ["level"]),
        ({"interval_s": 0, "level": "x"}, ["level", "interval"]),
        ({"elastic_enabled": True}, ["url"]),
        ({"url": "ftp://x"}, ["url"]),
        ({"url": "http://user:pw@x/"}, ["url"]),
        ({"url": "http://x:99999/"}, ["url"]),
        ({"apm_url": "http://"}, ["apm_url"]),
        ({"apm_url": "http://x?a=b"}, ["apm_url"]),
        ({"url": "http://x/i", "elastic_enabled": True, "apm_url": "http://y/v1/logs"}, ["apm_url"]),
        ({"api_key": "a\nb"}, ["api_key"]),
        ({"api_key": "é"}, ["api_key"]),
    ],
)
def test_invalid_logger_config_reports_every_bad_field(wanted: dict[str, Any], paths: list[str]) -> None:
    with pytest.raises(Refusal) as caught:
        LoggerConfig().with_changes(wanted)
    assert [reason.path for reason in caught.value.reasons] == paths
    assert "pw" not in str(caught.value.to_problem())


def test_log_target_is_derived_from_the_configured_urls() -> None:
    nowhere = LoggerConfig()
    assert nowhere.target == ""
    assert nowhere.with_changes({"apm_url": "http://x:4318/"}).target == "http://x:4318/v1/logs"
    assert (
        nowhere.with_changes({"url": "http://x/dms", "elastic_enabled": True}).target == "http://x/dms/_bulk"
    )
    assert nowhere.with_changes({"url": "http://x/dms"}).target == ""


def test_log_and_trace_targets_are_configured_independently() -> None:
    both = LoggerConfig(url="http://e/dms", elastic_enabled=True, apm_url="http://x:4318")
    assert (both.target, both.traces) == ("http://e/dms/_bulk", "http://x:4318/v1/traces")
    assert both.with_changes({"apm_url": ""}).target == both.target
    only = both.with_changes({"apm_url": "http://x/v1/traces", "elastic_enabled": False})
    assert (only.target, only.traces) == ("", "http://x/v1/traces")
    assert LoggerConfig(apm_url="http://x/v1/logs").traces == ""
    stored = LoggerConfig(apm_url="http://x", apm_lines_only=True)
    assert (stored.target, stored.traces) == ("http://x/v1/logs", "")
    assert stored.with_changes({"level": "debug"}).traces == ""
    assert stored.with_changes({"apm_url": "http://x"}).traces == "http://x/v1/traces"


@pytest.fixture
def target() -> Iterator[Collector]:
    with run_collector() as running:
        yield running


@pytest.fixture
def sender(monkeypatch: pytest.MonkeyPatch) -> Iterator[LogSender]:
    made = LogSender(LogQueue())
    yield made
    made.configure(LoggerConfig())


def config(target: Collector, **changes: Any) -> LoggerConfig:
    return LoggerConfig(apm_url=target.url, interval_s=1, **changes)


def test_lines_reach_a_real_target_with_the_api_key(target: Collector, sender: LogSender) -> None:
    sender.configure(config(target, api_key="k1"))
    with context.bind_log_ids(request="r7"):
        logging.getLogger("some.room").warning("one %s", "line")
    wait_for(lambda: "one line" in target.messages, what="the line")
    assert target.headers["Authorization"] == "ApiKey k1"
    (found,) = [one for one in target.records if one["body"]["stringValue"] == "one line"]
    assert found["severityNumber"] == 13
    assert {"key": "request", "value": {"stringValue": "r7"}} in found["attributes"]


def test_dead_target_does_not_block_logging_and_dropped_lines_are_counted(
    target: Collector, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(sending, "NUMBERS", SmallQueue())
    queue = LogQueue()
    made = LogSender(queue)
    target.stop()
    made.configure(config(target))
    for number in range(50):
        logging.getLogger("some.room").warning("line %d", number)
    wait_for(lambda: queue.fault, what="a try that fails")
    assert len(queue) <= 10
    assert queue.dropped >= 40
    target.start()
    wait_for(lambda: "line 49" in target.messages, what="the newest lines")
    assert "line 0" not in target.messages
    made.configure(LoggerConfig())
    assert queue not in logging.getLogger().handlers


class SmallQueue:
    logger_queue_max = 10
    logger_batch_max = 4
    logger_timeout_s = 2.0
    logger_backoff_max_s = 1.0


def test_rejected_batch_is_not_resent(target: Collector, sender: LogSender) -> None:
    target.status = 400
    sender.configure(config(target))
    logging.getLogger("some.room").warning("bad")
    wait_for(lambda: target.asked >= 1, what="a try")
    target.status = 200
    logging.getLogger("some.room").warning("good")
    wait_for(lambda: "good" in target.messages, what="the next")
    assert "bad" not in target.messages


def test_elastic_gets_bulk_requests() -> None:
    sent = build_batch_request(
        LoggerConfig(url="http://x/i", elastic_enabled=True), [{"time": "t", "message": "m"}]
    )
    assert sent["content"] == b'{"create":{}}\n{"time": "t", "message": "m", "@timestamp": "t"}\n'
    assert build_otlp_logs_request([])["resourceLogs"][0]["scopeLogs"][0]["logRecords"] == []


@pytest.fixture
def node(db: None) -> Iterator[Node]:
    made = make_node()
    add_root_anchor(made.identity.did)
    level = logging.getLogger().level
    yield made
    logger.apply_logger_config(LoggerConfig())
    logging.getLogger().setLevel(level)


def call(node: Node, path: str, **payload: Any) -> dict[str, Any]:
    return invoke(identity=node.identity, path=path, payload=payload, node=node, source="rest").wire()


def test_config_behavior_is_atomic_and_never_returns_the_api_key(node: Node) -> None:
    with pytest.raises(Refusal) as caught:
        call(node, "/dms/node/logger/config", level="debug", interval=0, url="x")
    assert [reason.path for reason in caught.value.reasons] == ["interval", "url"]
    assert not LoggerSettings.objects.exists()
    assert call(node, "/dms/node/logger/config", level="WARN", api_key="very secret", interval=7) == {
        "OK": True,
        "error": "",
    }
    assert logging.getLogger().level == logging.WARNING
    row = LoggerSettings.objects.get()
    assert row.sealed_api_key is not None
    assert b"very secret" not in bytes(row.sealed_api_key)
    assert logger.load_logger_config(node)[0].api_key == "very secret"
    shown = call(node, "/dms/node/logger/status")
    assert (shown["level"], shown["interval"], shown["api_key"], shown["target"]) == ("warn", 7, "(set)", "")
    kept = str(list(AuditEntry.objects.values())) + str(list(NodeEvent.objects.values())) + str(shown)
    assert "very secret" not in kept
    call(node, "/dms/node/logger/config", api_key="")
    assert call(node, "/dms/node/logger/status")["api_key"] == ""
    assert LoggerSettings.objects.get().version == 2


def test_other_process_picks_up_the_changed_logger_config(node: Node) -> None:
    look = logger.SettingsWatch()
    look.poll_once()
    logger.update_logger_config(node, {"level": "error"}, actor="")
    logging.getLogger().setLevel(logging.INFO)
    look.poll_once()
    assert (look.seen, logging.getLogger().level) == (1, logging.ERROR)


def test_exported_spans_form_one_trace_and_mark_failures(target: Collector) -> None:
    traces = Traces()
    with traces.span("before", start=True):
        assert carried() == ""
    traces.configure(LoggerConfig(apm_url=target.url, interval_s=1, api_key="k1"))
    with traces.span("sweep"):
        assert carried() == ""
    with traces.span("/a", start=True, source="rest"), context.bind_log_ids(deployment="d1"):
        within = carried()
        with pytest.raises(OSError, match="secret"), traces.span("inner"):
            raise OSError("a secret")
    with pytest.raises(Refusal), traces.span("elsewhere", within=within):
        raise Refusal("no_room", "a secret", status=409)
    wait_for(lambda: len(target.spans) == 3, what="the spans")
    spans = {span.name: span for span in target.spans}
    assert {span.trace for span in spans.values()} == {spans["/a"].trace}
    assert spans["inner"].parent == spans["elsewhere"].parent == spans["/a"].key
    assert {name for name, span in spans.items() if span.failed} == {"inner"}
    assert spans["inner"].members["dms.deployment"] == "d1"
    assert spans["elsewhere"].members["dms.error"] == "no_room"
    assert "secret" not in str(target.spans)
    assert target.headers["authorization"] == "ApiKey k1"
    target.status = 400
    with traces.span("/b", start=True):
        pass
    wait_for(lambda: traces.dropped, what="the refusal")
    assert "400" in traces.fault
    traces.configure(LoggerConfig())
    assert traces.sent == 3


def test_a_site_without_traces_does_not_load_their_exporter() -> None:
    program = "import django, sys; django.setup(); import workers.tasks, workers.runtime.tracing, dmsweb.urls"
    check = "assert not [name for name in sys.modules if name.startswith('opentelemetry.exporter')]"
    done = subprocess.run(
        [sys.executable, "-c", f"{program}; {check}"],
        capture_output=True,
        text=True,
        check=False,
        timeout=120,
    )
    assert done.returncode == 0, done.stderr
