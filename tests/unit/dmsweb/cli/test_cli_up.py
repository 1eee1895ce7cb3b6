"""What a first start prints, and where it does not print it."""

import os
import subprocess
import sys
from pathlib import Path

SCRIPT = (
    "from dmsweb.cli.launch.up import describe_first_login; "
    "print(*describe_first_login({'name': 'admin', 'password': 'SECRET'}))"
)


def printed(path: Path, stream: str) -> str:
    """Return what goes to a file, while systemd says that its journal is `stream`."""
    with path.open("w+") as out:
        told = os.fstat(out.fileno())
        name = stream.format(here=f"{told.st_dev}:{told.st_ino}")
        subprocess.run(
            [sys.executable, "-c", SCRIPT],
            stdout=out,
            env={**os.environ, "JOURNAL_STREAM": name},
            check=True,
            timeout=120,
        )
    return path.read_text()


def test_the_first_password_is_not_printed_to_the_journal(tmp_path: Path) -> None:
    logged = printed(tmp_path / "journal", "{here}")
    assert "SECRET" not in logged
    assert "./dms people login-link" in logged
    # A shell that somebody has started in a service inherits the variable, and prints elsewhere.
    assert "password: SECRET" in printed(tmp_path / "terminal", "1:2")
