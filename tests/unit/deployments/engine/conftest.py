"""In every test of the engine, the rows after a step are the facts that its plan has expected."""

from __future__ import annotations

from dataclasses import asdict
from datetime import datetime
from typing import Any

import pytest
from django.db import connection

from deployments.engine import advance
from deployments.engine.apply import apply_plans
from deployments.engine.facts import DeploymentFacts
from deployments.engine.observe import load_deployment_facts
from deployments.engine.plan import StepPlan
from deployments.models import Deployment

OF_DEPLOYMENT = ("desired", "failure", "status", "reason", "running_at", "ended", "queued")
# Only people read these.
WORDS = ("detail", "health_detail", "progress", "exit_code")


@pytest.fixture(autouse=True)
def foreseen(monkeypatch: pytest.MonkeyPatch) -> None:
    """Hold `effects.predict_facts_after` and `apply` together.

    Later rules, the property test and `./dms plan` rely on the first.
    """

    def checked(plans: dict[Deployment, StepPlan], now: datetime) -> None:
        apply_plans(plans, now)
        counted = connection.queries_logged or connection.execute_wrappers
        # What comes of bids is not known before.
        for deployment, plan in plans.items():
            if not counted and not plan.placement_action:
                stored = load_deployment_facts(Deployment.objects.get(pk=deployment.pk), now)
                assert _essence(stored) == _essence(plan.expected), list(map(str, plan.actions))

    monkeypatch.setattr(advance, "apply_plans", checked)


def _essence(facts: DeploymentFacts) -> dict[str, Any]:
    seen = (one for one in facts.instances if one.current or one.live or not one.retired)
    return (
        {name: getattr(facts, name) for name in OF_DEPLOYMENT}
        | {
            f"{one.key} {name}": value
            for one in seen
            for name, value in asdict(one).items()
            if name not in WORDS
        }
        | {
            f"{site} {name}": value
            for site, one in facts.parts.items()
            for name, value in asdict(one).items()
        }
        | {f"{one.id} stopping": one.stopping for one in facts.predecessors}
    )
