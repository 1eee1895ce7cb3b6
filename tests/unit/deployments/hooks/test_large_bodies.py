"""GitHub sends up to 25 MB, and the site reads that much only after it has checked the secret."""

import json

import httpx
import pytest
from asgiref.sync import async_to_sync

from dmsweb.asgi import site

pytestmark = [pytest.mark.ci, pytest.mark.django_db(transaction=True, databases="__all__")]
PIECE = 1 << 19


async def posted(path, size):
    """Return the status of the answer to a push of this size, and how many bytes the site has read."""
    body, read = json.dumps({"ref": "refs/heads/main", "commits": "x" * size}).encode(), 0

    async def pieces():
        nonlocal read
        while read < len(body):
            read += PIECE
            yield body[read - PIECE : read]

    async with httpx.AsyncClient(transport=httpx.ASGITransport(site), base_url="http://testserver") as client:
        answer = await client.post(path, content=pieces(), headers={"X-GitHub-Event": "push"})
    return answer.status_code, read


def test_only_a_caller_with_the_secret_may_send_a_large_body(hooked):
    post = async_to_sync(posted)
    assert post(hooked.path, 24 << 20)[0] == 202
    assert post(hooked.path, 26 << 20)[0] == 413
    assert post(hooked.path + "x", 24 << 20) == (413, 3 * PIECE)
