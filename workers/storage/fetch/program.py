"""The command `fetch SOURCE FOLDER` of the image `dms.local/fetch:1`. A second run goes on where the first has ended.

Its only credential is the variable FETCH_SECRET. No client looks for others, in files or at a metadata address.
"""

from __future__ import annotations

import argparse
import hashlib
import os
import shutil
import signal
import sys
import threading
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from fnmatch import fnmatch
from pathlib import Path, PurePosixPath
from typing import Final
from urllib.parse import unquote, urlsplit

import httpx

SAY_EVERY_S: Final = 5.0
SILENT_S: Final = 60.0
TRIES: Final = 5
# The hub's client keeps these in `.cache/huggingface` of its target. A home has its models and token there, too.
HUB_NOTES: Final = ("download", "trees", ".gitignore", "CACHEDIR.TAG")


class Failed(Exception):
    """The source does not give what was asked for."""


def from_web(url: str, folder: Path, secret: str) -> None:
    """Download one file. `#sha256=DIGITS` at the end of its address has it checked."""
    parts = urlsplit(url)
    file = _inside(folder, unquote(PurePosixPath(parts.path).name) or "index.html")
    partial = file.with_name(f".{file.name}.part")
    for left in reversed(range(TRIES)):
        try:
            _download(url, partial, secret)
            break
        except httpx.TransportError as fault:
            if not left:
                raise
            print(f"{fault}; trying again")
            time.sleep(TRIES - left)
    _version_of(partial).unlink(missing_ok=True)
    if wanted := parts.fragment.partition("sha256=")[2].lower():
        with partial.open("rb") as written:
            found = hashlib.file_digest(written, "sha256").hexdigest()
        if found != wanted:
            partial.unlink()
            raise Failed(f"{file.name} has the SHA-256 {found}, not {wanted}")
    partial.replace(file)


def _version_of(partial: Path) -> Path:
    return partial.with_name(f"{partial.name}-of")


def _download(url: str, partial: Path, secret: str) -> None:
    """Add what is missing to a file, or write it anew if the server has another version now."""
    # httpx drops the header Authorization when a redirection leads to another host.
    headers = {"Accept-Encoding": "identity"} | ({"Authorization": f"Bearer {secret}"} if secret else {})
    with suppress(FileNotFoundError):
        if (version := _version_of(partial).read_text()) and (size := partial.stat().st_size):
            # One byte comes twice, because a range that begins at the end is an error.
            headers |= {"Range": f"bytes={size - 1}-", "If-Range": version}
    with httpx.stream("GET", url, headers=headers, follow_redirects=True, timeout=SILENT_S) as answer:
        if not answer.is_success:
            raise Failed(f"{answer.url.host} answers {answer.status_code} {answer.reason_phrase}")
        goes_on = answer.status_code == httpx.codes.PARTIAL_CONTENT and "Range" in headers
        with partial.open("r+b" if goes_on else "wb") as file:
            file.seek(-1 if goes_on else 0, os.SEEK_END)
            _version_of(partial).write_text(
                answer.headers.get("ETag") or answer.headers.get("Last-Modified", "")
            )
            file.writelines(answer.iter_raw())


def from_s3(url: str, folder: Path, secret: str, endpoint: str, include: Sequence[str]) -> None:
    """Download an object, or all below a prefix. The secret is `KEY_ID:SECRET_KEY`."""
    from minio import Minio

    bucket, _, prefix = url.removeprefix("s3://").partition("/")
    server, (key_id, _, key) = urlsplit(endpoint or "https://s3.amazonaws.com"), secret.partition(":")
    if secret and not key:
        raise Failed("the secret for S3 has the form KEY_ID:SECRET_KEY")
    client = Minio(
        server.netloc, access_key=key_id or None, secret_key=key or None, secure=server.scheme == "https"
    )
    below, count = f"{prefix.rstrip('/')}/" if prefix else "", 0
    for found in client.list_objects(bucket, prefix=prefix, recursive=True):
        name = found.object_name or ""
        path = PurePosixPath(name).name if name == prefix else name.removeprefix(below)
        if name.endswith("/") or not (name == prefix or name.startswith(below)):
            continue
        if include and not any(fnmatch(path, pattern) for pattern in include):
            continue
        file, changed = (
            _inside(folder, path),
            int(found.last_modified.timestamp()) if found.last_modified else 0,
        )
        count += 1
        if not (file.exists() and (file.stat().st_size, file.stat().st_mtime) == (found.size, changed)):
            client.fget_object(bucket, name, str(file))
            os.utime(file, (changed, changed))
    if not count:
        raise Failed(f"{url} has no such objects")


def from_hub(url: str, folder: Path, secret: str, endpoint: str, include: Sequence[str]) -> None:
    """Download `hf://[datasets/]OWNER/NAME[@REVISION]`."""
    from huggingface_hub import HfApi

    name, _, revision = url.removeprefix("hf://").partition("@")
    kind = "dataset" if name.startswith("datasets/") else "model"
    name = name.removeprefix(f"{kind}s/").rstrip("/")
    hub = HfApi(endpoint=endpoint or None, token=secret or False)
    # The question comes first, because a download that fails takes the files of an earlier run for its result.
    commit = hub.repo_info(name, repo_type=kind, revision=revision or None).sha
    print(f"{name} is at the commit {commit}")
    with _notes_removed(folder / ".cache" / "huggingface"):
        hub.snapshot_download(
            name, repo_type=kind, revision=commit, local_dir=folder, allow_patterns=list(include) or None
        )


@contextmanager
def _notes_removed(cache: Path) -> Iterator[None]:
    """After a whole download, remove those of the client's notes that were not there before its first run."""
    cache.mkdir(parents=True, exist_ok=True)
    if not (before := cache / ".before-fetch").exists():
        before.write_text(" ".join(name for name in HUB_NOTES if os.path.lexists(cache / name)))
    yield
    with suppress(OSError):  # another download into this folder has ended first, or the folders have more
        for name in set(HUB_NOTES).difference(before.read_text().split()):
            shutil.rmtree(cache / name, ignore_errors=True)
            (cache / name).unlink(missing_ok=True)
        before.unlink()
        cache.rmdir()
        cache.parent.rmdir()


def _inside(folder: Path, name: str) -> Path:
    """Return the place of a file whose name a server has chosen."""
    if ".." in (steps := [step for step in name.split("/") if step]):
        raise Failed(f"{name!r} leads out of the folder")
    return folder.joinpath(*steps)


def _size(folder: Path) -> str:
    total = 0
    for below, _, names in os.walk(folder):
        for name in names:
            with suppress(FileNotFoundError):
                total += Path(below, name).lstat().st_size
    return f"{total / (1 << 20):,.1f} MiB"


def _tell_progress(folder: Path) -> None:
    while True:
        time.sleep(SAY_EVERY_S)
        print(f"{_size(folder)} are here")


def main() -> None:
    """Download, and end with a sentence about what is wrong if that fails."""
    parser = argparse.ArgumentParser(prog="fetch")
    parser.add_argument("source")
    parser.add_argument("folder", type=Path)
    parser.add_argument("--endpoint", default="")
    parser.add_argument("--include", action="append", default=[])
    given, secret = parser.parse_args(), os.environ.pop("FETCH_SECRET", "").strip()
    signal.signal(
        signal.SIGTERM, lambda number, _: os._exit(128 + number)
    )  # a container's first process ignores it
    given.folder.mkdir(parents=True, exist_ok=True)
    threading.Thread(target=_tell_progress, args=(given.folder,), daemon=True).start()
    try:
        match urlsplit(given.source).scheme:
            case "https" | "http":
                from_web(given.source, given.folder, secret)
            case "s3":
                from_s3(given.source, given.folder, secret, given.endpoint, given.include)
            case "hf":
                from_hub(given.source, given.folder, secret, given.endpoint, given.include)
            case _:
                raise Failed("the source has to begin with https://, s3:// or hf://")
    except Exception as fault:  # noqa: BLE001 - each client has exceptions of its own, and people need only the words
        sys.exit(f"{given.source} was not fetched: {str(fault) or type(fault).__name__}")
    print(f"done: the folder has {_size(given.folder)}")


if __name__ == "__main__":
    main()
