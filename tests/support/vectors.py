"""Read test vectors from the shared data."""

import json
from pathlib import Path
from typing import Any

from tests.support.require import require


def read_vectors(path: str) -> Any:
    return json.loads(Path(require("shared"), "vectors", path).read_text())
