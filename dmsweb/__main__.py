"""The command `dms` of an installed package, also `python -m dmsweb`. A checkout has `./dms` instead."""

import os
import sys
from typing import NoReturn

lazy from dmsweb.cli.main import main as run


def main() -> NoReturn:
    """Run the command line, with UTF-8 for paths, files and output in every process, whatever the locale says."""
    if not os.environ.get("PYTHONUTF8"):
        os.environ["PYTHONUTF8"] = "1"
        if sys.getfilesystemencoding().lower() != "utf-8":
            os.execv(sys.executable, [sys.executable, "-P", "-m", "dmsweb", *sys.argv[1:]])  # noqa: S606
    run()


if __name__ == "__main__":
    main()
