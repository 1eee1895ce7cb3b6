"""Downloads of results without a site."""

import math
from collections.abc import Sequence, Set
from pathlib import Path
from typing import Any

from dmsweb.client.history.results import Producer
from dmsweb.client.results.placement import Destination, Origin
from dmsweb.client.results.receiving import place_download, stage_archive, stage_download
from tests.support.archives import make_archive

JOB_ID = "0123abcd" * 8


def download_archive(
    session: Any,
    place: Path,
    *entries: str,
    source: str = "/work/out",
    job_id: str = JOB_ID,
    attempt: int = 1,
    site: str = "",
    deleted: Sequence[str] = (),
    starts_over: bool = False,
    uploaded: Set[str] | None = None,
    began_at: float = math.inf,
) -> list[str]:
    """Stage and place an archive of `make_archive`, whose top is called `results`. Return the problems."""
    destination = Destination(place.resolve(), began_at, began_at, starts_over)
    origin = Origin(producer=Producer(job_id, attempt, site), path=source, uploaded=uploaded, deleted=deleted)
    with stage_download(destination, source) as area:
        _, missing = stage_archive(
            area, make_archive(*entries, mode=0o6644), session.output, lambda size: None
        )
        return missing + place_download(session, area, origin, destination)
