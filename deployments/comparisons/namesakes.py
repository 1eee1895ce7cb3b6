"""Tells apart the jobs in a list that have the same name."""

from collections import defaultdict
from collections.abc import Iterable
from typing import Final

from capabilities.models import Identity
from deployments.arrays.pages.lines import ArrayLine
from deployments.comparisons.rules.parameters import format_parameters, keep_differences
from deployments.comparisons.selectors import load_parameters
from deployments.models import Deployment
from deployments.pages.listing import DeploymentRow

# `ps` cuts names, and a script's name ends with its arguments.
NAME_CHARS_SEEN: Final = 30
LABEL_MAX_CHARS: Final = 120


def describe_namesakes(identity: Identity, deployments: Iterable[Deployment]) -> dict[str, str]:
    """Return the parameters in which each job differs from its namesakes, such as `LR=0.01`, by its id.

    It makes one query, and none if all names differ.
    """
    by_name = defaultdict[tuple[int, str], list[Deployment]](list)
    for job in deployments:
        if job.only_tasks:
            by_name[job.owner_id, job.name[:NAME_CHARS_SEEN]].append(job)
    groups = [jobs for jobs in by_name.values() if len(jobs) > 1]
    parameters = load_parameters(identity, (job for jobs in groups for job in jobs))
    labels: dict[str, str] = {}
    for jobs in groups:
        differences = keep_differences({job.pk: parameters[job.pk] for job in jobs if job.pk in parameters})
        labels |= {key: format_parameters(values)[:LABEL_MAX_CHARS] for key, values in differences.items()}
    return labels


def describe_namesake_rows(identity: Identity, rows: Iterable[DeploymentRow | ArrayLine]) -> dict[str, str]:
    """Return the same for the rows of a page."""
    return describe_namesakes(identity, (row.deployment for row in rows if isinstance(row, DeploymentRow)))
