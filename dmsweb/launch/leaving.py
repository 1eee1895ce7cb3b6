"""A child process in which this worker node leaves its site.

It prints one JSON object: `{"node": name, "site": DID}` or `{"fault", "hint", "code"}`.
"""

import json
import os
import sys

lazy import django

from capabilities.rules.refusal import Refusal
lazy from dmsweb.setup.worker_node import leave_site


def main() -> int:
    """Leave the site and print the result."""
    os.environ.setdefault("DJANGO_SETTINGS_MODULE", "dmsweb.settings")
    django.setup()
    try:
        name, site_did = leave_site()
        document = {"node": name, "site": site_did}
    except Refusal as refusal:
        document = {"fault": refusal.detail, "hint": refusal.hint, "code": refusal.code}
    sys.stdout.write(json.dumps(document) + "\n")
    return 0


if __name__ == "__main__":
    sys.exit(main())
