"""What an installation decides before it changes the machine."""

from __future__ import annotations

import json

import pytest

from dmsweb.launch.service import postgresql, release


def test_two_checkouts_of_a_commit_are_one_build(tmp_path):
    def build(paths, *left_over):
        (manifest := tmp_path / "manifest").write_text(json.dumps({"paths": paths}))
        names = ("staticfiles.json", *left_over)
        return release._digest({f"dmsweb/_rooms/staticfiles/{name}": manifest for name in names})

    first = build({"a.js": "a.1.js", "b.js": "b.1.js"})
    assert build({"b.js": "b.1.js", "a.js": "a.1.js"}, "a.0.js") == first
    assert build({"a.js": "a.2.js", "b.js": "b.1.js"}) != first


@pytest.mark.parametrize(
    ("address", "rest", "own"),
    [
        ("10.0.0.5", f"{'a1' * 24}@10.0.0.5:5433/dms?sslmode=require", True),
        ("fd00::5", f"{'a1' * 24}@[fd00::5]:5432/dms?sslmode=disable", True),
        ("10.0.0.5", "chosen@10.0.0.5:5432/dms?sslmode=require", True),
        ("10.0.0.5", "x@10.0.0.5:6432/site", False),
        ("10.0.0.5", "x@10.0.0.5:5432/site?sslmode=require", False),
        ("10.0.0.5", "x@10.0.0.5:6432/dms?sslmode=require", False),
        ("10.0.0.5", "x@10.0.0.6:5432/dms?sslmode=require", False),
        ("10.0.0.5", "x@10.0.0.5,10.0.0.6:5432/dms?sslmode=require", False),
    ],
)
def test_only_the_database_that_install_made_is_its_own(address, rest, own):
    settings = {"DATABASE_URL": f"postgresql://dms:{rest}", "DMS_BROKER_LISTEN": f"{address}:6379"}
    assert postgresql.is_own(settings) is own
