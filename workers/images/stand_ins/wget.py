"""`wget [-q] [-O FILE] [-T SECONDS] [--spider] URL` downloads a file, as busybox's does."""

import argparse
import shutil
import sys
from http.client import HTTPException
from pathlib import Path, PurePosixPath
from urllib.parse import urlsplit
from urllib.request import urlopen


def main() -> None:
    """Download the address of the command line."""
    parser = argparse.ArgumentParser(prog="wget")
    parser.add_argument("-q", action="store_true")
    parser.add_argument("-O", dest="file", default="")
    parser.add_argument("-T", dest="timeout_s", type=float, default=60)
    parser.add_argument("--spider", action="store_true")
    parser.add_argument("url")
    options = parser.parse_args()
    url = options.url if "://" in options.url else f"http://{options.url}"
    try:
        name = options.file or PurePosixPath(urlsplit(url).path).name or "index.html"
        with urlopen(url, timeout=options.timeout_s) as response:  # noqa: S310
            if options.spider:
                return
            with sys.stdout.buffer if name == "-" else Path(name).open("wb") as file:
                shutil.copyfileobj(response, file)
            if getattr(response, "length", None):
                sys.exit("wget: the connection ended before the file did")
    except (OSError, ValueError, HTTPException) as error:
        sys.exit(f"wget: {error}")


if __name__ == "__main__":
    main()
