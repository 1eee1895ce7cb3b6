"""A child process that prints, as a JSON list, which work needs this machine. It changes nothing.

`worker leave` and `uninstall` run it first, because they do not reach the site's database themselves.
"""

import json
import os
import sys
from subprocess import CompletedProcess
from typing import Final

lazy import django

from dmsweb.home import Home
from dmsweb.launch import site_addresses
from dmsweb.launch.hosts import membership
lazy from deployments.needs.previews import preview_leaving, preview_site_end
lazy from dmsweb.setup.worker_node import find_own_node
lazy from node.hosts.models import Host

ARGUMENTS: Final = ("-P", "-m", "dmsweb.launch.affected_work")
PURGE: Final = "--purge"
# Print only the warnings about data that is deleted.
DATA_ONLY: Final = "--data-only"


def read_warnings(child: CompletedProcess[str]) -> list[str]:
    """Return the warnings that the process has printed. A machine may be removed even if its site is broken."""
    try:
        return list(json.loads(child.stdout.strip().splitlines()[-1]))
    except ValueError, IndexError:
        return ["the site could not say which paused, scheduled or waiting work needs this machine"]


def main() -> None:
    """Print the warnings."""
    home = Home.from_environment()
    if joined := site_addresses.load_addresses(home):
        os.environ.update(joined.to_environment())
    os.environ.setdefault("DJANGO_SETTINGS_MODULE", "dmsweb.settings")
    django.setup()
    node = find_own_node()
    leaves = Host.objects.exclude(node=node).exists() if membership.is_host(home) else joined is not None
    if leaves:
        warnings = preview_leaving(node, data_only=DATA_ONLY in sys.argv)
    else:
        warnings = [] if DATA_ONLY in sys.argv else preview_site_end(purge=PURGE in sys.argv)
    sys.stdout.write(json.dumps(warnings) + "\n")


if __name__ == "__main__":
    main()
