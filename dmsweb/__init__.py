"""The site: settings, routes, ASGI and Celery applications, command line, accounts, REST API, pages, launcher."""

import sys
from pathlib import Path

# An installed package holds the other rooms here. They come first, because `node` may be the name of other packages.
ROOMS = Path(__file__).with_name("_rooms")
if ROOMS.is_dir():
    sys.path.insert(0, str(ROOMS))
