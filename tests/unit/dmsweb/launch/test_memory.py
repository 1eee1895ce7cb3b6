"""What keeps the memory of a site's processes small. Each test needs an interpreter of its own."""

from __future__ import annotations

import subprocess
import sys

from capabilities.rules.product import ROOT


def run_python(*lines: str) -> str:
    return subprocess.check_output([sys.executable, "-c", "\n".join(lines)], cwd=ROOT, text=True).strip()


def test_unused_parts_are_left_out_and_stay_importable() -> None:
    loaded = run_python(
        "import sys",
        "from dmsweb.launch.lean_imports import import_libraries_without_unused_parts",
        "import_libraries_without_unused_parts()",
        "print(sorted({'httpx', 'trio', 'rich', 'psycopg', 'opentelemetry'} & set(sys.modules)))",
        "import opentelemetry.trace, django.contrib.postgres",
    )
    assert loaded == "['httpx']"


def test_worker_collects_garbage_although_its_parent_did_not() -> None:
    enabled = run_python(
        "import gc",
        "from capabilities.config.garbage_collection import freeze_loaded_objects",
        "gc.disable()",
        "freeze_loaded_objects()",
        "print(gc.isenabled())",
    )
    assert enabled == "True"
