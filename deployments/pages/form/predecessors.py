"""The part "After" of the form: the jobs and arrays for which new work can wait."""

from collections import defaultdict
from collections.abc import Iterable, Iterator
from typing import Final

from django.db.models import Q
from pydantic import ValidationError

from capabilities.models import Identity
from capabilities.people.naming import format_name_for_viewer
from capabilities.rules.refusal import Refusal
from deployments.arrays.pages.lines import list_array_lines
from deployments.arrays.selectors import arrays_visible_to
from deployments.chains.rules import AFTER_MAX, parse_after_options
from deployments.chains.selectors import ChainedWork, get_end_time
from deployments.chains.waits import build_waits
from deployments.ensemble.model import Ensemble
from deployments.messages import After
from deployments.models import Array, Wait
from deployments.pages.form.sections import MountOption, MountRow
from deployments.pages.form.summary import DeployFormOptions
from deployments.selectors import ID_SHORT, list_deployments

NEWEST_SHOWN: Final = 100
RESULTS_PATH: Final = "/in"
JOBS, ARRAYS, SCHEDULES, SERVICES = GROUPS = ("Jobs", "Arrays", "Latest run of a schedule", "Services")


def list_predecessor_options(viewer: Identity) -> list[MountOption]:
    """Return the newest work that the person sees, by kind, their own first."""
    by_name = defaultdict[str, list[ChainedWork]](list)
    states = dict(_iter_recent_work(viewer))
    for work in states:
        by_name[format_name_for_viewer(viewer, work.owner, work.name)].append(work)
    options = []
    for name, namesakes in by_name.items():
        unfinished = [work for work in namesakes if get_end_time(work) is None]
        candidates = unfinished or [max(namesakes, key=lambda work: get_end_time(work) or work.created_at)]
        # A wait for a name follows a corrected job of that name, so an id is only the fallback.
        if len(candidates) == 1 and ":/" not in name:
            options.append(_build_option(candidates[0], name, name, states[candidates[0]]))
        else:
            options += (
                _build_option(work, work.pk, f"{name} ({work.pk[:ID_SHORT]})", states[work])
                for work in candidates
            )
    schedules = viewer.schedules.filter(service=None).values_list("name", flat=True)
    options += (MountOption(name, name, SCHEDULES) for name in schedules if name not in by_name)
    return sorted(options, key=lambda option: GROUPS.index(option.group))


def format_results_choice(viewer: Identity, work_id: str) -> str:
    """Return the choice that waits for this work and mounts its results. A name is used if it means this work."""
    names = (option.value for option in list_predecessor_options(viewer) if option.work_id == work_id)
    return str(MountRow(next(names, work_id), RESULTS_PATH))


def preview_waits(owner: Identity, name: str, ensemble: Ensemble, options: DeployFormOptions) -> list[Wait]:
    """Return the waits that Deploy would store. Raise the Refusal that it would get."""
    requested = parse_after_options(options.after[:AFTER_MAX], any_end=options.any_end)
    try:
        predecessors = [After.model_validate(fields) for fields in requested]
    except ValidationError:
        hint = "choose from the list, and give a folder such as /in"
        raise Refusal("invalid_request", "the name or the folder is not valid", hint=hint) from None
    return build_waits(owner, name, ensemble, predecessors)


def format_waits(viewer: Identity, waits: Iterable[Wait]) -> tuple[str, ...]:
    """Return stored waits as the form's choices."""
    return tuple(
        str(
            MountRow(
                format_name_for_viewer(viewer, wait.after_owner, wait.name)
                if wait.after_owner
                else wait.after,
                wait.path,
            )
        )
        for wait in waits
    )


def _iter_recent_work(viewer: Identity) -> Iterator[tuple[ChainedWork, str]]:
    """Yield deployments and arrays, each with the state that people see."""
    # Separate limits, so that other people's work does not crowd out an administrator's own.
    for owner_filter in (Q(owner=viewer), ~Q(owner=viewer)):
        deployments = list_deployments(viewer).filter(owner_filter, site="").select_related("owner")
        for deployment in deployments[:NEWEST_SHOWN]:
            yield deployment, deployment.shown
        for line in list_array_lines(arrays_visible_to(viewer).filter(owner_filter), NEWEST_SHOWN):
            yield line.array, line.shown


def _build_option(work: ChainedWork, value: str, label: str, state: str) -> MountOption:
    if isinstance(work, Array):
        return MountOption(value, label, ARRAYS, state, work.pk)
    return MountOption(value, label, JOBS if work.only_tasks else SERVICES, state, work.pk)
