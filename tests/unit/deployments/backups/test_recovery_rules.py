"""`failure_recovery: restore` in an ensemble and in a compose file, and the words and times of a recovery."""

from datetime import UTC, datetime, timedelta
from typing import Any

import pytest

from capabilities.config.numbers import NUMBERS
from deployments.bids.rules.request import RequestedEnsemble
from deployments.compose.translation import translate_compose
from deployments.ensemble.document import serialize_ensemble
from deployments.ensemble.parse import EnsembleParseResult, parse_ensemble_document
from deployments.ensemble.parts import extract_ensemble_part
from deployments.rules.recovery_stages import (
    build_lost_volume_name,
    compute_recovery_retry_at,
    describe_backup_age,
)
from deployments.rules.versions import build_desired_allocations
from tests.support.deployments import factories
from workers.volumes.folders import NAME

NOON = datetime(2026, 3, 1, 12, 0, tzinfo=UTC)


def parsed(**node: Any) -> EnsembleParseResult:
    nodes = {"here": {"allocations": ["db"]} | node}
    return parse_ensemble_document(
        factories.make_ensemble({"db": factories.make_allocation("service")}, nodes=nodes)
    )


def test_restore_looks_like_redeploy_to_instances_and_other_sites() -> None:
    restore, redeploy = (parsed(failure_recovery=word).require_ensemble() for word in ("restore", "redeploy"))
    assert parse_ensemble_document(serialize_ensemble(restore)).ensemble == restore
    wanted = build_desired_allocations(restore)["db"]
    assert (wanted.restores, wanted.fenced, wanted.hash) == (
        True,
        True,
        build_desired_allocations(redeploy)["db"].hash,
    )
    assert extract_ensemble_part(restore, restore.nodes) == extract_ensemble_part(redeploy, redeploy.nodes)
    assert RequestedEnsemble.from_ensemble(restore).document("key", 1) == RequestedEnsemble.from_ensemble(
        redeploy
    ).document("key", 1)


@pytest.mark.parametrize(("member", "value"), [("peer", "12D3KooW"), ("redundancy", 1)])
def test_field_that_conflicts_with_restore_is_reported_with_a_hint(member: str, value: object) -> None:
    (error,) = parsed(failure_recovery="restore", **{member: value}).errors
    assert error.path == "nodes.here.failure_recovery" and f"leave `{member}` out" in error.hint


@pytest.mark.parametrize("word", ["restore", "redeploy"])
def test_recovery_setting_of_one_compose_service_applies_to_its_whole_node(word: str) -> None:
    text = f"services: {{web: {{image: a}}, db: {{image: b, x-dms: {{failure_recovery: {word}}}}}}}"
    ensemble = translate_compose(text, project="shop").ensemble
    assert ensemble is not None
    (node,) = ensemble.nodes.values()
    assert (node.name, node.allocations, node.failure_recovery) == ("node1", ("web", "db"), word)


@pytest.mark.parametrize(
    ("top", "db", "web", "path", "hint"),
    [
        ("", "failure_recovery: backup", "", "services.db.x-dms", "write restore"),
        ("", "failure_recovery: restore, peer: abc", "", "services.db.x-dms", "leave `peer` out"),
        (
            "",
            "failure_recovery: restore",
            "failure_recovery: redeploy",
            "services.web.x-dms",
            "write it once",
        ),
        ("failure_recovery: restore", "", "", "x-dms", "move it"),
    ],
)
def test_invalid_compose_recovery_setting_is_reported_with_line_and_hint(
    top: str, db: str, web: str, path: str, hint: str
) -> None:
    services = f"db: {{image: a, x-dms: {{{db}}}}}, web: {{image: b, x-dms: {{{web}}}}}"
    (error,) = translate_compose(f"x-dms: {{{top}}}\nservices: {{{services}}}", project="shop").errors
    assert error.path == f"{path}.failure_recovery" and hint in error.hint and error.line


def test_lost_volume_name_is_unique_and_valid() -> None:
    assert build_lost_volume_name("data", NOON, ()) == "data-lost-20260301-1200"
    assert build_lost_volume_name("data", NOON, {"data-lost-20260301-1200"}) == "data-lost-20260301-1200-2"
    assert NAME.fullmatch(build_lost_volume_name("x" * 128, NOON, ()))


def test_restore_retry_delay_doubles_up_to_its_limit() -> None:
    pauses = [
        (compute_recovery_retry_at(NOON, failures) - NOON).total_seconds() for failures in (1, 2, 5_000)
    ]
    assert pauses == [NUMBERS.recovery_again_s, 2 * NUMBERS.recovery_again_s, NUMBERS.recovery_again_max_s]


def test_backup_is_described_with_its_time_and_age() -> None:
    words = describe_backup_age(NOON, NOON + timedelta(hours=3, minutes=5))
    assert words == "its backup of 2026-03-01 12:00 UTC, which is 3 h 5 min old"
