"""Lets each Python of a job choose between SIGINT and SIGTERM for Ctrl-C. The job's environment has a copy of it.

Python always catches SIGINT, so from outside, a script that handles only SIGTERM looks like one that handles both.
The first process of the job sends such a script SIGRTMAX instead; see `job_init.stopping`.
"""

import os

TYPE_CHECKING = False
if TYPE_CHECKING:
    import signal
else:
    import _signal as signal  # `signal` would add its enums to the start of each interpreter


def install_handler() -> None:
    """Answer SIGRTMAX."""
    try:
        signal.signal(signal.SIGRTMAX, _send_own_signal)
    except ValueError:  # a subinterpreter
        return


def _send_own_signal(*_: object) -> None:
    handler = signal.getsignal(signal.SIGINT)
    is_of_asyncio = getattr(getattr(handler, "func", None), "__module__", "") == "asyncio.runners"
    handles_sigint = callable(handler) and handler is not signal.default_int_handler and not is_of_asyncio
    handles_only_sigterm = callable(signal.getsignal(signal.SIGTERM)) and not handles_sigint
    os.kill(os.getpid(), signal.SIGTERM if handles_only_sigterm else signal.SIGINT)
