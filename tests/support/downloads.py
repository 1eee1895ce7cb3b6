"""Downloads of results without a site."""

import math
from collections.abc import Set
from pathlib import Path
from typing import Any

from dmsweb.client.files.results.placement import Destination, Origin
from dmsweb.client.files.results.receiving import place_download, stage_archive, stage_download
from tests.support.archives import make_archive

JOB_ID = "0123abcd" * 8


def download_archive(
    session: Any,
    place: Path,
    *entries: str,
    source: str = "/work/out",
    attempt: int = 1,
    uploaded: Set[str] | None = None,
    began_at: float = math.inf,
) -> list[str]:
    """Stage and place an archive of `make_archive`, whose top is called `results`. Return the problems."""
    destination = Destination(place.resolve(), began_at)
    origin = Origin(job_id=JOB_ID, attempt=attempt, path=source, uploaded=uploaded)
    with stage_download(destination, source) as area:
        _, missing = stage_archive(
            area, make_archive(*entries, mode=0o6644), session.output, lambda size: None
        )
        return missing + place_download(session, area, origin, destination)
