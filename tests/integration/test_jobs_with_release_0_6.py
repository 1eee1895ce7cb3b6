"""A lender of release 0.6 runs a job with an image, and is not asked to run a script."""

from __future__ import annotations

import pytest

from tests.support.releases import V0_6, get_release_source
from tests.support.testbed import create_testbed

pytestmark = pytest.mark.timeout(600)


def test_script_is_refused_until_the_lender_upgrades(tmp_path):
    (tmp_path / "train.py").write_text("")
    with create_testbed("--nodes", "2", "--release", f"{get_release_source(V0_6)}:1") as bed:
        owner, lender = bed.sites
        assert owner.cli("run", "--on", lender.name, "dms.local/base:1", "echo", "hello").stdout == "hello\n"

        refused = owner.cli("run", "--on", lender.name, str(tmp_path / "train.py"), check=False)

    assert refused.returncode == 125
    assert "python needs release 0.7.0; its owner must upgrade it" in refused.stderr
