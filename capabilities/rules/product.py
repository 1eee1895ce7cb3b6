"""Where the product's files are, and how people call its command: in a checkout, or where the package is installed.

The package `dmsweb` holds the other rooms, the templates and the static files in its folder `_rooms`, so that it adds
one name to an environment. Standard library only.
"""

import os
from pathlib import Path
from typing import Final

ROOT: Final = Path(__file__).resolve().parents[2]
CHANGELOG: Final = ROOT / "CHANGELOG.md"
# The package `dmsweb-client` has only the command line and the Python API: see `dmsweb.client_package`.
CLIENT_ONLY: Final = ROOT.name == "_bundled"
INSTALLED: Final = CLIENT_ONLY or ROOT.name == "_rooms"
DMS: Final = "dms" if INSTALLED or os.environ.get("DMSWEB_ON_PATH") else "./dms"
MANAGE: Final = "python manage.py"
DEFAULT_PORT: Final = 8765
