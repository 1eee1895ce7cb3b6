"""`update` and `rollback` say how instances are replaced, in an ensemble and in a compose file."""

from typing import Any

import pytest

from deployments.compose.translation import translate_compose
from deployments.ensemble.document import serialize_ensemble
from deployments.ensemble.fields.policies import RollbackSpec
from deployments.ensemble.model import UpdateSpec
from deployments.ensemble.parse import EnsembleParseResult, parse_ensemble_document
from tests.support.deployments import factories

WRITTEN = {
    "order": "start-first",
    "parallelism": 0,
    "delay": "2s",
    "monitor": "1m",
    "failure_action": "continue",
    "max_failure_ratio": 0.25,
}
READ = UpdateSpec("start-first", 0, 2 * 10**9, 60 * 10**9, "continue", 0.25)
COMPOSE = """
services:
  web:
    image: a
    deploy:
      replicas: 2
      update_config: %s
      rollback_config: {parallelism: "${MANY:-2}"}
"""


def parsed(**members: Any) -> EnsembleParseResult:
    return parse_ensemble_document(
        factories.make_ensemble({"web": factories.make_allocation("service", **members)})
    )


def test_update_and_rollback_settings_survive_serialization() -> None:
    ensemble = parsed(update=WRITTEN, rollback={}, copy_of="shop").require_ensemble()
    web = ensemble.allocations["web"]
    assert (web.update, web.rollback, web.service) == (READ, RollbackSpec(failure_action="pause"), "shop")
    assert parse_ensemble_document(serialize_ensemble(ensemble)).ensemble == ensemble


@pytest.mark.parametrize(
    ("key", "member", "value"),
    [
        ("update", "order", "start_first"),
        ("update", "parallelism", -1),
        ("update", "delay", 5),
        ("update", "monitor", "2d"),
        ("update", "max_failure_ratio", 2),
        ("rollback", "failure_action", "rollback"),
    ],
)
def test_invalid_update_value_is_reported_at_its_path(key: str, member: str, value: object) -> None:
    (error,) = parsed(**{key: {member: value}}).errors
    assert error.path == f"allocations.web.{key}.{member}"


def test_compose_update_and_rollback_config_is_translated() -> None:
    done = translate_compose(COMPOSE % WRITTEN)
    assert done.ensemble is not None and not done.not_carried
    assert {(one.copy_of, one.update, one.rollback) for one in done.ensemble.allocations.values()} == {
        ("web", READ, RollbackSpec(parallelism=2, failure_action="pause"))
    }


def test_compose_update_without_a_failure_action_defaults_to_rollback() -> None:
    ensemble = translate_compose(COMPOSE % "{delay: 0s}").ensemble
    assert ensemble is not None and ensemble.allocations["web-1"].update == UpdateSpec()


@pytest.mark.parametrize("config", ["{order: first}", "{paralelism: 2}"])
def test_invalid_compose_update_config_is_refused_with_its_line(config: str) -> None:
    error, *_ = translate_compose(COMPOSE % config).errors
    assert error.path.startswith("services.web") and error.line
