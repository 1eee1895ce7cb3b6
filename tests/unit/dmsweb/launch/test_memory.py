"""What keeps the memory of a site's processes small. Each test needs an interpreter of its own."""

import subprocess
import sys

from capabilities.rules.product import ROOT


def run_python(*lines: str) -> str:
    return subprocess.check_output([sys.executable, "-c", "\n".join(lines)], cwd=ROOT, text=True).strip()


def test_worker_collects_garbage_although_its_parent_did_not() -> None:
    enabled = run_python(
        "import gc",
        "from capabilities.config.garbage_collection import freeze_loaded_objects",
        "gc.disable()",
        "freeze_loaded_objects()",
        "print(gc.isenabled())",
    )
    assert enabled == "True"
