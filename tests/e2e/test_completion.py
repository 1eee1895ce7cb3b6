"""What bash completes: verbs, options, and names of deployments, which no running site leaves out in silence."""

import os
import subprocess
from pathlib import Path

from tests.support.require import ROOT
from tests.support.site import Site

ASK = """\
eval "$(./dms completion bash)"
COMP_WORDS=("$@"); COMP_CWORD=$(( $# - 1 ))
_dms_completion ./dms
printf '%s\\n' "${COMPREPLY[@]}"
"""


def completed(home: Path, *words: str) -> list[str]:
    """Return what bash offers for the last of the words. AssertionError if it writes anything else."""
    environment = {**os.environ, "DMS_HOME": str(home)}
    done = subprocess.run(
        ["bash", "-c", ASK, "bash", "./dms", *words],
        cwd=ROOT, env=environment, capture_output=True, text=True, timeout=60, check=False,
    )  # fmt: skip
    assert (done.returncode, done.stderr) == (0, "")
    return done.stdout.split()


def test_bash_completes_verbs_options_and_names(site: Site, tmp_path: Path) -> None:
    assert completed(site.home, "rollb") == ["rollback"]
    assert completed(site.home, "deploy", "--wa") == ["--wait"]
    site.cli("deploy", "-f", str(ROOT / "examples" / "hello-process.yaml"), "--name", "greeting", "--wait")
    assert "hello from" in site.cli("logs", "greeting").stdout
    assert completed(site.home, "logs", "gree") == ["greeting"]
    assert completed(tmp_path, "logs", "gree") == []
