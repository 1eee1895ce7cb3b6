"""Sends a letter to a service of Apprise, in a process of its own.

The process can be ended when a service hangs. Its log, which quotes addresses, goes nowhere, and the worker does not
keep Apprise's plugins in its memory.
"""

import json
import math
import os
import signal
import subprocess
import sys
from contextlib import suppress
from typing import Final

from capabilities.config.numbers import NUMBERS
from node.notices.rules import DeliveryOutcome, DeliveryTarget, OutboundNotice
from node.workers.stopping import sleep_unless_stopping
from workers.notices import program

START_S: Final = 10
POLL_S: Final = 0.05
EXIT_MESSAGES: Final[dict[int, str]] = {
    program.SENT: "the service has taken it",
    program.REFUSED: "the service refuses it or cannot be reached",
    program.NOT_UNDERSTOOD: "Apprise does not understand the address; compare it with Apprise's page for the service",
    -signal.SIGALRM: "the service did not answer in time",
}
# The process gets only the variables that connections need, and none of the site's secrets.
PASSED_ON: Final = ("_proxy", "ssl_cert_file", "ssl_cert_dir", "requests_ca_bundle")


def send_via_apprise(target: DeliveryTarget, letter: OutboundNotice) -> DeliveryOutcome:
    """Let Apprise send the letter."""
    request = {
        "address": target.address,
        "site": letter.site,
        "title": letter.subject,
        "body": letter.body,
        "trouble": letter.trouble,
        "limit_s": math.ceil(NUMBERS.notice_timeout_s) + START_S,
    }
    with subprocess.Popen(  # noqa: S603 - our own program
        [sys.executable, "-I", program.__file__],
        stdin=subprocess.PIPE,
        stdout=subprocess.DEVNULL,
        stderr=subprocess.DEVNULL,
        env={name: value for name, value in os.environ.items() if name.lower().endswith(PASSED_ON)},
    ) as process:
        assert process.stdin is not None
        try:
            with suppress(BrokenPipeError), process.stdin as pipe:
                pipe.write(json.dumps(request).encode())
            while (code := process.poll()) is None:
                sleep_unless_stopping(POLL_S)
        finally:
            process.kill()
    return DeliveryOutcome(
        code == program.SENT, EXIT_MESSAGES.get(code, f"Apprise ended with the code {code}")
    )
