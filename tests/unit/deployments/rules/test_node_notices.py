import json
import random

import pytest

from capabilities.rules.statements import STATEMENT_TYPES, PlainText
from deployments.remote.rules import ObservedState, RemoteInstanceReport
from deployments.results.statements import ContinuesWithAttempt
from deployments.rules.events import TEXT_MAX
from deployments.rules.node_notices import dump_node_notices, has_node_notice, load_node_notices
from deployments.statements.service_notices import ImageReplaced
from tests.support.statements import AWKWARD_NAMES, build_random_statement


def build_report_body(notices):
    lines, documents = dump_node_notices(notices)
    observed = ObservedState(timeline_lines=lines, timeline_statements=documents)
    report = RemoteInstanceReport(name="web", node="n", round=1, observed=observed)
    return json.loads(json.dumps(report.document()))


def read_notices(body):
    observed = RemoteInstanceReport.parse(body).observed
    return load_node_notices(observed.timeline_lines, observed.timeline_statements)


def test_any_notice_reaches_the_orchestrator_with_its_code_and_fields():
    rng = random.Random(1)
    for statement_type in STATEMENT_TYPES.values():
        notice = build_random_statement(statement_type, rng, lambda: rng.choice(AWKWARD_NAMES))
        assert read_notices(build_report_body([notice])) == [notice]


def test_report_keeps_the_lines_that_earlier_releases_read():
    body = build_report_body([ContinuesWithAttempt(1), ContinuesWithAttempt(2)])
    assert body["notices"].splitlines() == [f"it continues with the results of attempt {n}" for n in (1, 2)]


def test_lines_of_an_earlier_release_become_plain_text():
    assert read_notices({"notices": "one\ntwo\n"}) == [PlainText("one"), PlainText("two")]


def test_notice_that_was_stored_as_a_line_before_the_upgrade_is_not_new():
    recorded = load_node_notices("it continues with the results of attempt 1\n", None)
    assert has_node_notice(recorded, ContinuesWithAttempt(1))
    assert not has_node_notice(recorded, ContinuesWithAttempt(2))


def test_only_the_newest_notices_that_fit_in_a_report_are_kept():
    notices = [ImageReplaced(f"{number}" * 900) for number in range(9)]
    body = build_report_body(notices)
    assert len(body["notices"]) <= TEXT_MAX and read_notices(body) == notices[-4:]


@pytest.mark.parametrize(
    ("code", "fields"),
    [
        ("of_a_later_release", {}),
        ("image_replaced", {"image": "a\x00b"}),
        ("image_replaced", {"image": "\ud800"}),
        ("image_replaced", {"image": "x" * 100_000}),
        ("replicas_unneeded", {"duration_s": float("nan")}),
    ],
)
def test_received_notice_with_unusable_fields_is_shown_as_its_text(code, fields):
    body = {"notice_statements": [7, {"code": code, "fields": fields, "text": "as sent"}]}
    assert read_notices(body) == [PlainText("as sent")]
