"""A step of a site's engine, and what really ran when it was planned."""

from dataclasses import dataclass, replace
from datetime import datetime, timedelta

from deployments.engine.facts import DeploymentFacts
from deployments.engine.plan import StepPlan
from deployments.engine.subjects import Instance
from deployments.rules.states import Desired


@dataclass(frozen=True)
class Step:
    """`prepared` and `running` have the keys of instances, on whichever site."""

    plan: StepPlan
    now: datetime
    prepared: frozenset[str]
    running: frozenset[str]


def get_target_facts(step: Step) -> DeploymentFacts:
    """Return the facts before a step with what it wants: it may go back, or begin a move."""
    facts, expected = step.plan.facts.primaries, step.plan.expected
    return replace(facts, version=expected.version, update=expected.update or facts.update)


def list_deactivated(plan: StepPlan) -> list[Instance]:
    """Return the instances that were to run, and that the plan stops or counts as ended."""
    left = {instance.key for instance in plan.expected.active}
    return [
        instance
        for instance in plan.facts.active
        if instance.desired is Desired.RUN and instance.key not in left
    ]


def list_stopped(step: Step) -> list[Instance]:
    """Return the instances that really run, and that the plan stops."""
    live = {instance.key for instance in step.plan.expected.live}
    return [
        instance
        for instance in list_deactivated(step.plan)
        if instance.key in step.running and instance.key in live
    ]


def has_cause(step: Step, instance: Instance) -> bool:
    """Return whether a named cause other than a successor stops an instance."""
    facts = step.plan.facts
    if facts.desired is Desired.STOP or instance.machine.reclaimed:
        return True
    if (job := facts.job) is None:
        return facts.launching  # a launch is all or nothing
    return instance.leased and step.now > job.confirmed_at + timedelta(seconds=job.lease_s)
