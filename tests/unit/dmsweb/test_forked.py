"""`./dms` from a process that forks it: the same answer as from one that loads everything itself."""

import os
import resource
from contextlib import ExitStack

from capabilities.rules.version import RELEASE
from tests.support import forked


def test_command_runs_with_more_open_files_than_select_supports():
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    with ExitStack() as stack:
        resource.setrlimit(resource.RLIMIT_NOFILE, (min(hard, 4096), hard))
        stack.callback(resource.setrlimit, resource.RLIMIT_NOFILE, (soft, hard))
        for _ in range(1100):
            stack.callback(os.close, os.open(os.devnull, os.O_RDONLY))
        # A setting of its own gives this test a process of its own, whose socket has a high number.
        done = forked.run(("--version",), {**os.environ, "DMS_TEST_OF_FORKED": "1"}, timeout_s=60)
    assert (done.returncode, done.stderr) == (0, "")
    assert done.stdout.strip() == RELEASE
