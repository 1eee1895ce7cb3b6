"""Tables about costs as files to save. A month may have very many lines, so they pass through a temporary file."""

from collections.abc import AsyncIterator, Iterable, Mapping
from functools import partial
from tempfile import SpooledTemporaryFile
from typing import IO, Final

from django.http import HttpResponseBase

from deployments.sharing.checks import CheckedStream, find_capability_refusal
from node.pages.rules.spreadsheets import write_csv

CHUNK: Final = 1 << 16


def build_csv_response(rows: Iterable[Mapping[str, str]], name: str, capability: str) -> HttpResponseBase:
    """Return rows as CSV, for as long as the caller has a capability."""
    file = SpooledTemporaryFile(CHUNK, "w+", encoding="utf-8", newline="")  # noqa: SIM115 - `chunks` closes it
    write_csv(file, rows)
    check = partial(find_capability_refusal, path=capability)
    response = CheckedStream(stream_text_file(file), check=check, content_type="text/csv; charset=utf-8")
    response.headers["Content-Disposition"] = f'attachment; filename="{name}.csv"'
    return response


async def stream_text_file(file: IO[str]) -> AsyncIterator[str]:
    """Yield the text of a file, and close it."""
    with file:
        file.seek(0)
        while chunk := file.read(CHUNK):
            yield chunk
