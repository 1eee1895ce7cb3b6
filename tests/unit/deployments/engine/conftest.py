"""In every test of the engine, the rows after a step are the facts that its plan has expected."""

from __future__ import annotations

from tests.support.deployments.predicted_facts import check_predicted_facts

__all__ = ["check_predicted_facts"]
