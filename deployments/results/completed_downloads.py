"""Notes results as fetched when a download of them has been sent to its end."""

from collections.abc import AsyncIterator, Callable, Sequence
from itertools import batched
from typing import Final, cast

from asgiref.sync import sync_to_async
from django.http import HttpResponseBase
from django.utils import timezone

from capabilities.models import Identity
from deployments.models import ResultsVersion
from deployments.sharing.checks import CheckedStream

BATCH_SIZE: Final = 500


def record_fetched_versions(keys: Sequence[int], identity: Identity) -> None:
    """Note that a person has all files of these versions. That counts only for their own."""
    for batch in batched(keys, BATCH_SIZE, strict=False):
        versions = ResultsVersion.objects.filter(pk__in=batch, allocation__owner=identity, fetched_at=None)
        versions.update(fetched_at=timezone.now())


def call_when_sent(response: HttpResponseBase, record: Callable[[], object]) -> HttpResponseBase:
    """Return a streamed response that calls `record` after its last byte. One that breaks off does not."""
    assert isinstance(response, CheckedStream)
    chunks = cast("AsyncIterator[bytes]", response.streaming_content)

    async def stream() -> AsyncIterator[bytes]:
        async for chunk in chunks:
            yield chunk
        await sync_to_async(record)()

    response.streaming_content = stream()
    return response
