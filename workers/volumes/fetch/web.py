"""The sources that are read by plain HTTP: one address, or a repository of a Hugging Face hub."""

import re
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import PurePosixPath
from typing import Final
from urllib.parse import unquote, urlsplit

import httpx
lazy from huggingface_hub import HfApi, hf_hub_url
lazy from huggingface_hub.hf_api import RepoFile

from workers.volumes.fetch.download import (
    RETRY_STATUSES,
    TIMEOUT_S,
    DownloadError,
    RemoteFile,
    ResponseBody,
    TransientDownloadError,
)

# The hub serves no more than 50 GB in one response.
RANGE_MAX_BYTES: Final = 16 << 30


def make_client(token: str) -> httpx.Client:
    """Return a client that uses the environment's proxy. It drops the token when it is redirected to another host."""
    headers = {"Accept-Encoding": "identity"}
    if token:
        headers["Authorization"] = f"Bearer {token}"
    return httpx.Client(headers=headers, follow_redirects=True, timeout=TIMEOUT_S)


def describe_web_file(client: httpx.Client, url: str) -> RemoteFile:
    """Return the file at an address. `#sha256=DIGITS` at its end has the content checked."""
    address, _, fragment = url.partition("#")
    sha256 = fragment.partition("sha256=")[2].lower()
    return RemoteFile(
        path=unquote(PurePosixPath(urlsplit(address).path).name) or "index.html",
        origin=address,
        request=partial(_request, client, address, pinned=bool(sha256)),
        version=sha256,
        sha256=sha256,
    )


def list_hub_files(client: httpx.Client, url: str, token: str, endpoint: str) -> list[RemoteFile]:
    """List `hf://[datasets/]OWNER/NAME[@REVISION]`. The hub's own downloader cannot resume after its process ends."""
    name, _, revision = url.removeprefix("hf://").partition("@")
    kind = "dataset" if name.startswith("datasets/") else "model"
    name = name.removeprefix(f"{kind}s/").rstrip("/")
    hub = HfApi(endpoint=endpoint.rstrip("/") or None, token=token or False)
    commit = hub.repo_info(name, repo_type=kind, revision=revision or None).sha
    print(f"{name} is at the commit {commit}")
    locate = partial(hf_hub_url, name, repo_type=kind, endpoint=hub.endpoint)
    return [
        RemoteFile(
            path=entry.path,
            origin=locate(entry.path),
            request=partial(
                _request, client, locate(entry.path, revision=commit), pinned=True, size=entry.size
            ),
            version=entry.blob_id,
            size=entry.size,
            sha256=entry.lfs.sha256 if entry.lfs else "",
        )
        for entry in hub.list_repo_tree(name, repo_type=kind, revision=commit, recursive=True)
        if isinstance(entry, RepoFile)
    ]


@contextmanager
def _request(
    client: httpx.Client, url: str, offset: int, version: str, *, pinned: bool, size: int = 0
) -> Iterator[ResponseBody]:
    """Request a file from `offset` on. The content of a `pinned` one is fixed by a commit or a hash."""
    headers = {}
    if size - offset > RANGE_MAX_BYTES:
        headers["Range"] = f"bytes={offset}-{offset + RANGE_MAX_BYTES - 1}"
    elif offset:
        headers["Range"] = f"bytes={offset}-"
    if offset and not pinned:
        headers["If-Range"] = version
    try:
        with client.stream("GET", url, headers=headers) as response:
            if not (offset and _is_other_version(response, headers.get("If-Range", ""))):
                yield _read_body(response, offset)
                return
        with _request(client, url, 0, "", pinned=pinned, size=size) as body:
            yield body
    except httpx.TransportError as error:
        raise TransientDownloadError(str(error) or type(error).__name__) from error


def _is_other_version(response: httpx.Response, version: str) -> bool:
    """Say whether a range is useless because the file has changed. Some servers ignore If-Range."""
    if response.status_code == httpx.codes.PARTIAL_CONTENT:
        return bool(version) and _read_version(response) not in ("", version)
    return response.status_code == httpx.codes.REQUESTED_RANGE_NOT_SATISFIABLE


def _read_version(response: httpx.Response) -> str:
    etag: str = response.headers.get("ETag", "")
    if etag and not etag.startswith("W/"):  # a weak one never satisfies If-Range
        return etag
    return str(response.headers.get("Last-Modified", ""))


def _read_body(response: httpx.Response, offset: int) -> ResponseBody:
    if not response.is_success:
        failure = TransientDownloadError if response.status_code in RETRY_STATUSES else DownloadError
        raise failure(f"{response.url.host} answers {response.status_code} {response.reason_phrase}")
    size = None
    if response.status_code != httpx.codes.PARTIAL_CONTENT:
        offset, size = 0, response.headers.get("Content-Length")
    elif span := re.match(r"bytes (\d+)-\d+/(\d+)?", response.headers.get("Content-Range", "")):
        offset, size = int(span[1]), span[2]
    version = response.request.headers.get("If-Range", "") if offset else _read_version(response)
    return ResponseBody(offset, version, response.iter_raw(), int(size) if size else None)
