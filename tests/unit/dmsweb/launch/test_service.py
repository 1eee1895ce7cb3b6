"""What an installation decides before it changes the machine."""

from __future__ import annotations

import json

from dmsweb.launch.service import release


def test_two_checkouts_of_a_commit_are_one_build(tmp_path):
    def build(paths, *left_over):
        (manifest := tmp_path / "manifest").write_text(json.dumps({"paths": paths}))
        names = ("staticfiles.json", *left_over)
        return release._digest({f"dmsweb/_rooms/staticfiles/{name}": manifest for name in names})

    first = build({"a.js": "a.1.js", "b.js": "b.1.js"})
    assert build({"b.js": "b.1.js", "a.js": "a.1.js"}, "a.0.js") == first
    assert build({"a.js": "a.2.js", "b.js": "b.1.js"}) != first
