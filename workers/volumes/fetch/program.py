"""The command `fetch SOURCE FOLDER` of the image `dms.local/fetch:1`. A second run goes on where the first has ended.

Its only credential is the variable FETCH_SECRET. No client looks for others, in files or at a metadata address.
"""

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

from workers.volumes.fetch.download import DownloadError, download_files
from workers.volumes.fetch.web import describe_web_file, list_hub_files, make_client
lazy from workers.volumes.fetch.s3 import list_s3_files

REPORT_EVERY_S: Final = 5.0


def download_from_web(
    url: str, folder: Path, secret: str, include: Sequence[str] = (), *, overwrite: bool = False
) -> None:
    """Download one file."""
    with make_client(secret) as client:
        download_files([describe_web_file(client, url)], folder, include, overwrite=overwrite)


def download_from_s3(
    url: str, folder: Path, secret: str, endpoint: str, include: Sequence[str], *, overwrite: bool = False
) -> None:
    """Download an object, or all below a prefix. The secret is `KEY_ID:SECRET_KEY`."""
    download_files(list_s3_files(url, secret, endpoint), folder, include, overwrite=overwrite)


def download_from_hub(
    url: str, folder: Path, secret: str, endpoint: str, include: Sequence[str], *, overwrite: bool = False
) -> None:
    """Download a model or a data set."""
    with make_client(secret) as client:
        download_files(list_hub_files(client, url, secret, endpoint), folder, include, overwrite=overwrite)


def _format_folder_size(folder: Path) -> str:
    total = 0
    for below, _, names in os.walk(folder):
        for name in names:
            with suppress(FileNotFoundError):
                total += Path(below, name).lstat().st_size
    return f"{total / (1 << 20):,.1f} MiB"


def _report_progress(folder: Path) -> None:
    while True:
        time.sleep(REPORT_EVERY_S)
        print(f"{_format_folder_size(folder)} are here")


def main() -> None:
    """Download, and end with a sentence about what is wrong if that fails."""
    parser = argparse.ArgumentParser(prog="fetch")
    parser.add_argument("source")
    parser.add_argument("folder", type=Path)
    parser.add_argument("--endpoint", default="")
    parser.add_argument("--include", action="append", default=[])
    options, secret = parser.parse_args(), os.environ.pop("FETCH_SECRET", "").strip()
    signal.signal(
        signal.SIGTERM, lambda number, _: os._exit(128 + number)
    )  # a container's first process ignores it
    overwrite = bool(os.environ.get("FETCH_OVERWRITE"))
    threading.Thread(target=_report_progress, args=(options.folder,), daemon=True).start()
    try:
        match urlsplit(options.source).scheme:
            case "https" | "http":
                download_from_web(
                    options.source, options.folder, secret, options.include, overwrite=overwrite
                )
            case "s3":
                download_from_s3(
                    options.source,
                    options.folder,
                    secret,
                    options.endpoint,
                    options.include,
                    overwrite=overwrite,
                )
            case "hf":
                download_from_hub(
                    options.source,
                    options.folder,
                    secret,
                    options.endpoint,
                    options.include,
                    overwrite=overwrite,
                )
            case _:
                raise DownloadError("the source has to begin with https://, s3:// or hf://")
    except Exception as error:  # noqa: BLE001 - each client has exceptions of its own, and people need only the words
        sys.exit(f"{options.source} was not fetched: {str(error) or type(error).__name__}")
    print(f"done: the folder has {_format_folder_size(options.folder)}")


if __name__ == "__main__":
    main()
