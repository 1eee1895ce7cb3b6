"""The process that fences a machine's executions while the machine has no role, and so no worker that would do it."""

import os
import threading

import django

lazy from workers.runtime.fencing import FENCE


def main() -> None:
    """Apply the leases that the last worker has stored, until this process is killed."""
    os.environ.setdefault("DJANGO_SETTINGS_MODULE", "dmsweb.settings")
    django.setup()
    FENCE.run(threading.Event(), stands_in=True)


if __name__ == "__main__":
    main()
