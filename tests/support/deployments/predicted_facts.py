"""Check that the rows after a step of the engine are those that its plan predicted."""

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

DEPLOYMENT_FIELDS = ("desired", "failure", "status", "reason", "running_at", "ended", "queued")
# Only people read these.
DISPLAY_FIELDS = ("detail", "health_detail", "progress", "progress_kind", "exit_code")


@pytest.fixture(autouse=True)
def check_predicted_facts(monkeypatch: pytest.MonkeyPatch) -> None:
    """Check that `effects.predict_facts_after` predicts what `apply` stores.

    Later rules, the property test and `./dms plan` rely on the prediction.
    """

    def checked(plans: dict[Deployment, StepPlan], now: datetime) -> None:
        apply_plans(plans, now)
        counted = connection.queries_logged or connection.execute_wrappers
        # The result of bidding cannot be predicted.
        for deployment, plan in plans.items():
            if not counted and not plan.placement_action:
                stored = load_deployment_facts(Deployment.objects.get(pk=deployment.pk), now)
                assert _flatten_facts(stored) == _flatten_facts(plan.expected), list(map(str, plan.actions))

    monkeypatch.setattr(advance, "apply_plans", checked)


def _flatten_facts(facts: DeploymentFacts) -> dict[str, Any]:
    seen = (
        instance for instance in facts.instances if instance.current or instance.live or not instance.retired
    )
    return (
        {name: getattr(facts, name) for name in DEPLOYMENT_FIELDS}
        | {
            f"{instance.key} {name}": value
            for instance in seen
            for name, value in asdict(instance).items()
            if name not in DISPLAY_FIELDS
        }
        | {
            f"{site} {name}": value
            for site, part in facts.parts.items()
            for name, value in asdict(part).items()
        }
        | {f"{predecessor.id} stopping": predecessor.stopping for predecessor in facts.predecessors}
    )
