"""The objects of an S3 bucket as a source. It needs no right but to read them, and for a prefix to list them."""

import os
import re
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from functools import partial
from pathlib import PurePosixPath
from typing import Final
from urllib.parse import SplitResult, unquote, urlsplit
from urllib.request import getproxies, proxy_bypass

import urllib3
from minio import Minio, S3Error
from minio.datatypes import Object

from workers.volumes.fetch.download import (
    PARALLEL_FILES,
    RETRY_STATUSES,
    TIMEOUT_S,
    TRIES,
    DownloadError,
    RemoteFile,
    ResponseBody,
    TransientDownloadError,
)

DEFAULT_ENDPOINT: Final = "https://s3.amazonaws.com"
DEFAULT_REGION: Final = "us-east-1"
CHUNK_BYTES: Final = 1 << 16


def list_s3_files(url: str, secret: str, endpoint: str) -> list[RemoteFile]:
    """List the object `s3://BUCKET/PREFIX`, or all below that prefix."""
    bucket, _, prefix = url.removeprefix("s3://").partition("/")
    server = urlsplit(endpoint or DEFAULT_ENDPOINT)
    client, objects = _list_in_any_region(server, secret, bucket, prefix)
    folder = f"{prefix.rstrip('/')}/" if prefix else ""
    files = []
    for item in objects:
        key = item.object_name or ""
        if key.endswith("/") or not (key == prefix or key.startswith(folder)):
            continue
        files.append(
            RemoteFile(
                path=PurePosixPath(key).name if key == prefix else key.removeprefix(folder),
                origin=f"{server.netloc}/{bucket}/{key}",
                request=partial(_request, client, bucket, key, item.etag),
                version=item.etag or f"{item.size} {item.last_modified}",
                size=item.size,
                modified=int(item.last_modified.timestamp()) if item.last_modified else None,
            )
        )
    if not files:
        raise DownloadError(f"{url} has no such objects")
    return files


def _list_in_any_region(
    server: SplitResult, secret: str, bucket: str, prefix: str
) -> tuple[Minio, list[Object]]:
    """Return a client for the bucket's region, and the objects.

    Without a region, the client asks for the bucket's location, which few keys may do. But a request to the wrong
    region is refused with the name of the right one.
    """
    key_id, _, key = secret.partition(":")
    if secret and not (key_id and key):
        raise DownloadError("the secret for S3 has the form KEY_ID:SECRET_KEY")
    pool = _make_pool(server)
    regions = [os.environ.get("AWS_REGION") or None]
    while True:
        client = Minio(
            server.netloc,
            access_key=key_id or None,
            secret_key=key or None,
            secure=server.scheme == "https",
            region=regions[-1],
            http_client=pool,
        )
        try:
            return client, _list_objects(client, bucket, prefix)
        except S3Error as error:
            region = _read_region(error) or regions[-1] or DEFAULT_REGION
            if region in regions or len(regions) == TRIES:
                raise DownloadError(f"{server.netloc} answers {error.code}: {error.message}") from error
            regions.append(region)


def _read_region(error: S3Error) -> str | None:
    if element := re.search(rb"<Region>([\w-]+)</Region>", error.response.data or b""):
        return element[1].decode()
    return error.response.headers.get("x-amz-bucket-region")


def _list_objects(client: Minio, bucket: str, prefix: str) -> list[Object]:
    try:
        return list(client.list_objects(bucket, prefix=prefix, recursive=True))
    except S3Error as error:
        if error.code == "AccessDenied" and prefix and not prefix.endswith("/"):
            # A policy may allow no listing at all, or only that of `PREFIX/*`.
            with suppress(S3Error):
                return [client.stat_object(bucket, prefix)]
            return _list_objects(client, bucket, f"{prefix}/")
        raise


def _make_pool(server: SplitResult) -> urllib3.PoolManager:
    """Return connections through the environment's proxy, which urllib3 does not look for."""
    # A signature holds for one host, so a redirect is read for its region instead of followed.
    retries = urllib3.Retry(TRIES, redirect=False, backoff_factor=0.2, status_forcelist=RETRY_STATUSES)
    proxies = getproxies()
    address = proxies.get(server.scheme) or proxies.get("all")
    if not address or proxy_bypass(server.netloc):
        return urllib3.PoolManager(timeout=TIMEOUT_S, retries=retries, maxsize=PARALLEL_FILES)
    proxy = urllib3.util.parse_url(address if "://" in address else f"http://{address}")
    return urllib3.ProxyManager(
        proxy._replace(auth=None).url,
        proxy_headers=urllib3.make_headers(proxy_basic_auth=unquote(proxy.auth or "")),
        timeout=TIMEOUT_S,
        retries=retries,
        maxsize=PARALLEL_FILES,
    )


@contextmanager
def _request(
    client: Minio, bucket: str, key: str, etag: str | None, offset: int, version: str
) -> Iterator[ResponseBody]:
    try:
        response = client.get_object(
            bucket, key, offset=offset, request_headers={"If-Match": f'"{etag}"'} if etag else None
        )
    except S3Error as error:
        if error.code == "PreconditionFailed":
            raise DownloadError(f"{key!r} has changed during the download; repeat the command") from error
        raise DownloadError(f"{key!r}: {error.code}: {error.message}") from error
    try:
        # An object that is stored compressed stays so: its size and offsets count the stored bytes.
        chunks = response.stream(CHUNK_BYTES, decode_content=False)
        yield ResponseBody(offset if response.status == 206 else 0, version, chunks)
    except urllib3.exceptions.HTTPError as error:
        raise TransientDownloadError(str(error)) from error
    finally:
        response.close()
        response.release_conn()
