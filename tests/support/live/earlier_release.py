"""Run a script with the source of an earlier release."""

import os
import subprocess

from dmsweb.testbed.release import get_python
from tests.support.site import UP_TIMEOUT_S


def run_release(site, source, *arguments, module="dmsweb.cli"):
    environment = os.environ | site.environment | {"DMS_HOME": str(site.home), "PYTHONPATH": str(source)}
    command = [get_python(source), "-P", "-m", module, *arguments]
    return subprocess.check_output(command, cwd=source, env=environment, text=True, timeout=UP_TIMEOUT_S)
