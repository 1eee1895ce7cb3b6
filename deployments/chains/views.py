"""The line of steps on the page of a job or an array: what it waits for, and what waits for it."""

from collections import defaultdict
from collections.abc import Collection, Mapping
from dataclasses import dataclass, replace
from typing import Final

from django.db.models import Q
from django.db.models.functions import Coalesce

from capabilities.models import Identity
from deployments.arrays.pages.lines import list_array_lines
from deployments.arrays.selectors import arrays_visible_to
from deployments.models import Wait
from deployments.pages.listing import QUEUED, select_list_columns
from deployments.pages.tabs.addresses import INFO
from deployments.rules import states
from deployments.selectors import visible_to
from node.actors.invocation import can_invoke

# In each direction.
STEPS_MAX: Final = 12


@dataclass(frozen=True, slots=True)
class PipelineStep:
    """A deployment or an array. `kind` names its route and its live group."""

    id: str
    kind: str
    name: str
    state: str
    progress: str = ""
    # The names of its predecessors, unless these are exactly the stage before it.
    after: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class Pipeline:
    """Steps in the order in which they run. Those of one stage do not wait for each other."""

    stages: list[list[PipelineStep]]
    truncated: bool


def load_pipeline(identity: Identity, key: str) -> Pipeline | None:
    """Return the steps before and after the work with this id; None if the person sees no other step.

    The line ends without a trace at a step that the person may not see.
    """
    waits = Wait.objects.filter(Q(after=key) | Q(deployment=key) | Q(array=key))
    if not (waits.exists() and can_invoke(identity, INFO)):
        return None
    earlier, later = _follow_waits(identity, key, forward=False), _follow_waits(identity, key, forward=True)
    if not (earlier or later):
        return None
    steps = {
        step.id: step for step in (*earlier[:STEPS_MAX], *_load_steps(identity, [key]), *later[:STEPS_MAX])
    }
    return Pipeline(_arrange_stages(steps), truncated=max(len(earlier), len(later)) > STEPS_MAX)


def _follow_waits(identity: Identity, key: str, *, forward: bool) -> list[PipelineStep]:
    """Return the visible successors or predecessors, the nearest first, until there are more than `STEPS_MAX`."""
    steps: list[PipelineStep] = []
    frontier = [key]
    while frontier and len(steps) <= STEPS_MAX:
        if forward:
            neighbours = {waiter for waiter, _ in _list_edges(Q(after__in=frontier))}
        else:
            neighbours = {
                after for _, after in _list_edges(Q(deployment__in=frontier) | Q(array__in=frontier))
            }
        nearest = _load_steps(identity, neighbours - {key, *(step.id for step in steps)})
        steps += nearest
        frontier = [step.id for step in nearest]
    return steps


def _list_edges(condition: Q) -> list[tuple[str, str]]:
    """Return the ids of the waiter and the predecessor of each matching wait."""
    waits = Wait.objects.filter(condition).annotate(waiter=Coalesce("deployment", "array"))
    return list(waits.values_list("waiter", "after"))


def _load_steps(identity: Identity, keys: Collection[str]) -> list[PipelineStep]:
    steps = [
        PipelineStep(line.array.pk, "array", line.array.name, line.shown, line.progress)
        for line in list_array_lines(arrays_visible_to(identity).filter(pk__in=keys), STEPS_MAX + 1)
    ]
    for job in select_list_columns(visible_to(identity).filter(pk__in=keys))[: STEPS_MAX + 1]:
        state = QUEUED if job.queued_at and job.status == states.PREPARING else job.shown
        steps.append(PipelineStep(job.pk, "deployment", job.name, state))
    return steps


def _arrange_stages(steps: Mapping[str, PipelineStep]) -> list[list[PipelineStep]]:
    predecessors = defaultdict[str, set[str]](set)
    remaining = list(steps)
    for waiter, after in _list_edges(Q(after__in=remaining)):
        predecessors[waiter].add(after)
    stages = []
    previous: set[str] = set()
    while remaining:
        # Waits that were met by earlier runs can form a cycle, in which no step is first.
        ready = [key for key in remaining if predecessors[key].isdisjoint(remaining)] or remaining
        stage = []
        for key in ready:
            named = set() if predecessors[key] == previous else predecessors[key]
            stage.append(replace(steps[key], after=tuple(sorted(steps[other].name for other in named))))
        stages.append(stage)
        previous = set(ready)
        remaining = [key for key in remaining if key not in previous]
    return stages
