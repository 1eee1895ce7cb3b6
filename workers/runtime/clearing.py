"""Removes all workloads of this machine's node, after its service was stopped: `python -m workers.runtime.clearing`."""

import json
import os
import sys

import django
lazy from django.conf import settings

lazy from workers.executors.base import ExecutorError
lazy from workers.executors.registry import get_executors


def main() -> int:
    """Remove containers, sandboxes and networks of the node; return 1 if an engine did not answer."""
    os.environ.setdefault("DJANGO_SETTINGS_MODULE", "dmsweb.settings")
    django.setup()
    did = json.loads(settings.DMS_HOME.path("run", "last.json").read_text())["did"]
    failed = 0
    for name, executor in get_executors(did).items():
        try:
            if executor.check_availability().available:
                for execution in executor.list_executions(did):
                    executor.remove(execution.execution_id)
                for deployment in executor.list_deployments(did):
                    executor.remove_deployment(deployment)
                executor.keep_spare_network(wanted=False)
        except ExecutorError as error:
            failed = 1
            print(f"{name}: {error.detail}", file=sys.stderr)  # noqa: T201 - the answer to the process that asked
    return failed


if __name__ == "__main__":
    sys.exit(main())
