"""Preparing a home: everything made once, by however many at once, and opened again by the next start."""

import json
import os
import subprocess
import sys
from pathlib import Path
from typing import Any

SCRIPT = """
import json, sys
from dmsweb.setup.prepare import prepare
made = prepare(lambda text: print(text, file=sys.stderr))
from dmsweb.accounts.models import User
from node.models import Node
print(json.dumps({"did": made.did, "password": made.admin_password, "first": made.first_start,
                  "keys": made.keys, "users": User.objects.count(), "nodes": Node.objects.count()}))
"""


def begin(home: Path, **more: str) -> subprocess.Popen[str]:
    environment = {**os.environ, "DMS_HOME": str(home), "DMS_LOG_LEVEL": "WARNING", **more}
    return subprocess.Popen(
        [sys.executable, "-c", SCRIPT],
        env=environment,
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
    )


def end(process: subprocess.Popen[str]) -> dict[str, Any]:
    out, err = process.communicate(timeout=120)
    assert process.returncode == 0, err
    document: dict[str, Any] = json.loads(out)
    return document


def test_concurrent_prepares_create_one_site_that_a_later_start_finds_and_repairs(tmp_path):
    both = [end(process) for process in [begin(tmp_path), begin(tmp_path)]]
    assert sorted(made["first"] for made in both) == [False, True]
    assert len([made for made in both if made["password"]]) == 1
    for path in (*tmp_path.glob("db/nonces.sqlite3*"), tmp_path / "db/migrated.json"):
        path.unlink()
    again = end(begin(tmp_path))
    assert (again["first"], again["password"], again["users"], again["nodes"]) == (False, None, 1, 1)
    assert {made["did"] for made in [*both, again]} == {again["did"]}
    assert again["keys"] == both[0]["keys"]
    for name in ("key/dms.json", "secrets/passphrase", "secrets/cli-token", "secrets/django", "secrets/site"):
        assert (tmp_path / name).stat().st_mode & 0o777 == 0o600, name
