"""`Comparison`: runs side by side, as the Python API returns them and `compare` prints them."""

import os
import time
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Final, Literal
from urllib.parse import urlencode

from dmsweb.client import answers
from dmsweb.client.job import Job
from dmsweb.client.rerun.previous_job import encode_folder
from dmsweb.client.scripts.project import LocalTree
from dmsweb.client.session import SiteSession

Goal = Literal["lowest", "highest"]
POLL_S: Final = 0.2


class Comparison:
    """Runs in the order of a metric, the best first. `document` is the answer of the REST API."""

    def __init__(
        self, session: SiteSession, query: Mapping[str, str | Sequence[str]], document: answers.Comparison
    ) -> None:
        self.document = document
        self._session, self._query = session, query

    def __repr__(self) -> str:
        sort = self.document["sort"]
        return f"<Comparison of {len(self.runs)} runs" + (f" by {sort['name']}>" if sort else ">")

    @property
    def runs(self) -> list[answers.ComparedRun]:
        """The rows, each with the `parameters` that differ, its `metrics`, and a mark of its `code`."""
        return self.document["runs"]

    @property
    def best(self) -> Job | None:
        """The best run. None if no run has the metric, or if it is not known which way is better."""
        key = self.document["best"]
        return Job(self._session, key) if key else None

    @property
    def url(self) -> str:
        """The address of the page with the overlaid curves; empty for a site that only `dms open` shows."""
        site = self._session.client.web_url
        return site and f"{site}/deployments/compare/?{urlencode(self._query, doseq=True)}"

    def to_csv(self) -> str:
        """Return the table as it is now, as CSV."""
        return b"".join(self._session.stream("/comparison/", **self._query, **{"as": "csv"})).decode()


def fetch_comparison(
    session: SiteSession,
    keys: Sequence[str],
    *,
    folder: str | os.PathLike[str] = ".",
    sort: str = "",
    goal: Goal | None = None,
    curves: bool = False,
) -> Comparison:
    """Compare the jobs and arrays `keys`, or else the runs of the project in `folder`, once the site has read them."""
    here = Path(folder).expanduser().resolve()
    folders = (
        [] if keys else [encode_folder(path) for path in LocalTree().list_candidate_folders(here) or [here]]
    )
    options: dict[str, str | Sequence[str]] = {
        "run": keys,
        "folder": folders,
        "sort": sort,
        "goal": goal or "",
    }
    query = {name: value for name, value in options.items() if value}
    document = session.get("/comparison/", curves=curves, **query)
    if document["is_reading"]:
        session.output.log("waiting until the site has all results, and has read their metrics")
    while document["is_reading"]:
        time.sleep(POLL_S)
        document = session.get("/comparison/", curves=curves, **query)
    return Comparison(session, query, document)
