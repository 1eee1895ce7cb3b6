"""Gives each run the mark of its code. An upload never changes, so the cache keeps its mark."""

import hashlib
import time
from collections import defaultdict
from collections.abc import Collection, Mapping
from dataclasses import dataclass
from typing import Any, Final

from django.core.cache import cache

from capabilities.models import Identity
from capabilities.rules.version import RELEASE
from deployments.code.rules.difference import ProjectFiles
from deployments.code.rules.files import EarlierResultPaths
from deployments.code.uploads import JobUpload, list_project_mounts
from deployments.comparisons.rules.code import CodeHistory, MarkedCode
from deployments.comparisons.selectors import SelectedRuns
from deployments.models import Version
from deployments.uploads.services import locate_bundle_store

# A request opens no further upload after this time. The next request goes on.
READING_S: Final = 2.0
MARK_KEPT_S: Final = 30 * 24 * 3600


@dataclass(frozen=True, slots=True)
class _Project:
    """All that decides a mark."""

    owner: Identity
    digest: str
    results: EarlierResultPaths

    @classmethod
    def find(cls, owner: Identity, ensemble: Mapping[str, Any]) -> _Project | None:
        mounts = list_project_mounts(ensemble["V1"].get("allocations") or {})
        results = EarlierResultPaths.parse(ensemble["V1"].get("metadata") or {})
        return cls(owner, mounts[0].bundle, results) if mounts else None

    @property
    def cache_key(self) -> str:
        parts = f"{RELEASE}:{self.owner.pk}:{self.digest}:{sorted(self.results.tops)!a}"
        return f"code-mark:{hashlib.sha256(parts.encode()).hexdigest()}"

    def compute_mark(self) -> str:
        """Return the mark; empty if the site no longer has the upload."""
        entries = JobUpload(locate_bundle_store(self.owner, self.digest), self.digest, "").entries
        return "" if entries is None else ProjectFiles.split(entries, self.results).compute_mark()


def load_code_history(selected: SelectedRuns, readable: Collection[str]) -> CodeHistory:
    """Return the code of each version of those jobs whose ids are `readable`, and of their arrays."""
    jobs = {job.pk: job for job in selected.jobs if job.pk in readable and not job.site}
    rows = Version.objects.filter(deployment__in=jobs).order_by("created_at", "number")
    versions = [
        (job_id, number, project)
        for job_id, number, ensemble in rows.values_list("deployment", "number", "ensemble").iterator()
        if (project := _Project.find(jobs[job_id].owner, ensemble))
    ]
    owners = {job.series: job.owner for job in jobs.values()}
    arrays = {
        array.series: project
        for array in selected.arrays
        if array.series in owners and (project := _Project.find(owners[array.series], array.ensemble))
    }
    marks = _load_marks({*(project for *_, project in versions), *arrays.values()})
    by_job = defaultdict[str, list[MarkedCode]](list)
    for order, (job_id, number, project) in enumerate(versions):
        by_job[job_id].append(MarkedCode(marks.get(project, ""), project.digest, number, order))
    continued = {
        job_id
        for job_id, codes in by_job.items()
        if (project := arrays.get(jobs[job_id].series)) and marks.get(project, "") not in ("", codes[-1].mark)
    }
    is_reading = any(project not in marks for project in (*(row[2] for row in versions), *arrays.values()))
    return CodeHistory(dict(by_job), continued, is_reading)


def _load_marks(projects: Collection[_Project]) -> dict[_Project, str]:
    """Return the marks that the cache has, and as many others as the time allows."""
    deadline = time.monotonic() + READING_S
    cached: dict[str, str] = cache.get_many([project.cache_key for project in projects])
    marks = {project: cached[project.cache_key] for project in projects if project.cache_key in cached}
    for project in projects:
        if project not in marks:
            marks[project] = project.compute_mark()
            if marks[project]:
                cache.set(project.cache_key, marks[project], MARK_KEPT_S)
                if time.monotonic() > deadline:
                    break
    return marks
