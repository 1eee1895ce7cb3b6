"""The command `fetch SOURCE FOLDER` of the image `dms.local/fetch:1`. A second run goes on where the first has ended.

Its only credential is the variable FETCH_SECRET. No client looks for others, in files or at a metadata address.
"""

from __future__ import annotations

import argparse
import os
import signal
import sys
import threading
import time
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final
from urllib.parse import urlsplit

from workers.storage.fetch.download import Failed, download_files
from workers.storage.fetch.web import describe_web_file, list_hub_files, make_client

SAY_EVERY_S: Final = 5.0


def from_web(
    url: str, folder: Path, secret: str, include: Sequence[str] = (), *, overwrite: bool = False
) -> None:
    """Download one file."""
    with make_client(secret) as client:
        download_files([describe_web_file(client, url)], folder, include, overwrite=overwrite)


def from_s3(
    url: str, folder: Path, secret: str, endpoint: str, include: Sequence[str], *, overwrite: bool = False
) -> None:
    """Download an object, or all below a prefix. The secret is `KEY_ID:SECRET_KEY`."""
    from workers.storage.fetch.s3 import list_s3_files  # its client is slow to load

    download_files(list_s3_files(url, secret, endpoint), folder, include, overwrite=overwrite)


def from_hub(
    url: str, folder: Path, secret: str, endpoint: str, include: Sequence[str], *, overwrite: bool = False
) -> None:
    """Download a model or a data set."""
    with make_client(secret) as client:
        download_files(list_hub_files(client, url, secret, endpoint), folder, include, overwrite=overwrite)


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
    overwrite = bool(os.environ.get("FETCH_OVERWRITE"))
    threading.Thread(target=_tell_progress, args=(given.folder,), daemon=True).start()
    try:
        match urlsplit(given.source).scheme:
            case "https" | "http":
                from_web(given.source, given.folder, secret, given.include, overwrite=overwrite)
            case "s3":
                from_s3(
                    given.source, given.folder, secret, given.endpoint, given.include, overwrite=overwrite
                )
            case "hf":
                from_hub(
                    given.source, given.folder, secret, given.endpoint, given.include, overwrite=overwrite
                )
            case _:
                raise Failed("the source has to begin with https://, s3:// or hf://")
    except Exception as fault:  # noqa: BLE001 - each client has exceptions of its own, and people need only the words
        sys.exit(f"{given.source} was not fetched: {str(fault) or type(fault).__name__}")
    print(f"done: the folder has {_size(given.folder)}")


if __name__ == "__main__":
    main()
