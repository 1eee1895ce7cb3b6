"""Compares the runs of several joined sites. Each site compares its own, and the client ranks them together."""

import os
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from datetime import datetime
from functools import partial
from http import HTTPStatus

from capabilities.rules.refusal import Refusal
from deployments.comparisons import rules
from dmsweb.client import answers
from dmsweb.client.comparison import Comparison, Goal, fetch_comparison
from dmsweb.client.session import SITE_FIELD, SiteSession, add_site_field
from node.pages.rules.spreadsheets import format_csv


@dataclass(frozen=True, slots=True)
class _SiteRuns:
    """The comparison of one site, if it has any of the runs, and those of the named runs that it has."""

    comparison: Comparison | None
    keys: Sequence[str] = ()


class MergedComparison(Comparison):
    """The runs of several sites. `url` is the page of the site that has the first run."""

    def __init__(self, parts: Mapping[str, Comparison], sort: str, goal: Goal | None) -> None:
        documents = {site: part.document for site, part in parts.items()}
        self._sites = {run["id"]: site for site, document in documents.items() for run in document["runs"]}
        self._rows = {run["id"]: run for document in documents.values() for run in document["runs"]}
        self._table = _merge_documents(documents, sort, goal)
        first = parts[self._sites[self._table.runs[0].id]] if self._rows else next(iter(parts.values()))
        super().__init__(first._session, first._query, self._build_document())  # noqa: SLF001 - of the same class

    def to_csv(self) -> str:
        """Return the table as CSV, with the site as the last column."""
        return format_csv(
            row | {"state": self._rows[run.id]["state"], SITE_FIELD: self._sites[run.id]}
            for run, row in zip(self._table.runs, rules.iter_csv_rows(self._table), strict=True)
        )

    def _build_document(self) -> answers.Comparison:
        table = self._table
        runs = [self._rows[run.id] for run in table.runs]
        for row, run in zip(runs, table.runs, strict=True):
            row["has_older_code"] = run.has_older_code
            add_site_field(row, self._sites[run.id])
        return {
            "runs": runs,
            "parameters": table.parameters,
            "metrics": [{"name": column.name, "goal": column.goal} for column in table.metrics],
            "sort": {"name": table.sort.name, "goal": table.sort.goal} if table.sort else None,
            "best": table.best.id if table.best else None,
            "notes": table.notes,
            "newest_code_run": table.newest_code_run,
            "is_reading": False,
        }


def fetch_merged_comparison(
    session: SiteSession,
    keys: Sequence[str],
    *,
    folder: str | os.PathLike[str] = ".",
    sort: str = "",
    goal: Goal | None = None,
    curves: bool = False,
) -> Comparison:
    """Do as `fetch_comparison` does, with all sites that respond."""

    def fetch(site: SiteSession, own_keys: Sequence[str], metric: str) -> Comparison | None:
        request = partial(fetch_comparison, site, own_keys, folder=folder, curves=curves)
        try:
            return request(sort=metric, goal=goal if metric else None)
        except Refusal as refusal:
            if refusal.code == "unknown_metric":  # the runs of another site may have it
                return request()
            if refusal.status != HTTPStatus.NOT_FOUND:
                raise
        return None

    def fetch_site_runs(site: SiteSession, metric: str) -> _SiteRuns:
        if comparison := fetch(site, keys, metric):
            return _SiteRuns(comparison, keys)
        # A site refuses the whole request if it lacks one of the runs.
        own_keys = [key for key in keys if len(keys) > 1 and fetch(site, [key], metric)]
        return _SiteRuns(fetch(site, own_keys, metric) if own_keys else None, own_keys)

    results = session.collect_from_sites(partial(fetch_site_runs, metric=sort))
    searched = " or ".join(results)
    if missing := [key for key in keys if not any(key in runs.keys for runs in results.values())]:
        raise Refusal("not_found", f"no job or array {missing[0][:200]!r} at {searched}", status=404)
    parts = {site: runs.comparison for site, runs in results.items() if runs.comparison}
    if not parts:
        hint = "change into the project's folder, or name jobs or an array"
        raise Refusal(
            "no_runs", f"the project in this folder has no runs at {searched}", status=404, hint=hint
        )
    if goal and not sort and (default := MergedComparison(parts, "", None).document["sort"]):
        # Each site needs the metric to which the goal applies, because it picks the best values.
        return fetch_merged_comparison(
            session, keys, folder=folder, sort=default["name"], goal=goal, curves=curves
        )
    return MergedComparison(parts, sort, goal)


def _merge_documents(
    documents: Mapping[str, answers.Comparison], sort: str, goal: Goal | None
) -> rules.Comparison:
    runs = [_parse_run(row) for document in documents.values() for row in document["runs"]]
    unknown = rules.Figures(None, None, None)  # the columns depend only on the names of the metrics
    summaries = [rules.RunSummary(dict.fromkeys(run.metrics, unknown)) for run in runs]
    columns, sort_column = rules.list_metric_columns(summaries, sort, rules.Goal(goal) if goal else None)
    if sort and columns and not sort_column:
        raise rules.build_unknown_metric_refusal(sort, columns)

    newest_ids = {document["newest_code_run"] for document in documents.values()}
    newest = max((run for run in runs if run.id in newest_ids), key=lambda run: run.created_at, default=None)
    if newest:
        runs = [
            replace(run, has_older_code=run.has_older_code or run.code not in ("", newest.code))
            for run in runs
        ]

    parameters = list(
        dict.fromkeys(name for document in documents.values() for name in document["parameters"])
    )
    notes = [note for document in documents.values() for note in document["notes"]]
    if len(documents) > 1:
        notes.append("An argument or variable is shown only where it differs between the runs of one site.")
    ranked = rules.rank_runs(runs, sort_column)
    return rules.Comparison(
        ranked, parameters, columns, sort_column, notes, False, newest.id if newest else ""
    )


def _parse_run(row: answers.ComparedRun) -> rules.ComparedRun:
    return rules.ComparedRun(
        id=row["id"],
        name=row["name"],
        shown=row["state"],
        created_at=datetime.fromisoformat(row["created_at"]),
        duration_s=row["duration_s"],
        commit=row["commit"],
        has_changes=row["has_changes"],
        parameters=row["parameters"],
        metrics={
            name: rules.MetricValues(pair["last"], pair["best"]) for name, pair in row["metrics"].items()
        },
        code=row["code"],
        has_older_code=row["has_older_code"],
    )
