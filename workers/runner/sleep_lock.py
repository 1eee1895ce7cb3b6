"""Keeps the machine from suspending while work runs, if its owner has agreed to that."""

import logging
import subprocess
import threading
from typing import Final

from django.utils import timezone

from deployments.lending.pauses import list_pauses
from deployments.models import Allocation
from node.models import Node
from node.profile.rules.preferences import KEEP_AWAKE
from node.workers.stopping import STOPPING
from workers.probes.power import INHIBIT_SLEEP, is_on_battery
from workers.runtime.threads import run_in_thread

logger = logging.getLogger(__name__)
RECHECK_S: Final = 1.0
# A pending allocation may be downloading its image.
WORKING: Final = (Allocation.Status.PENDING, Allocation.Status.RUNNING)


def should_stay_awake(node: Node) -> bool:
    """Say whether work runs on mains power, and the owner has agreed and has not taken the machine back."""
    work = Allocation.objects.filter(
        node=node, status__in=WORKING, **{f"node__preferences__{KEEP_AWAKE}": True}
    )
    if not work.exists() or is_on_battery():
        return False
    return not any(
        pause.evicts and not pause.gpu and pause.covers(node.pk) for pause in list_pauses(timezone.now())
    )


class SleepLock:
    """logind's lock against sleep, for one node."""

    def __init__(self, node: Node) -> None:
        self._node = node
        self._held = threading.Event()
        self._last_error = ""

    def acquire_if_needed(self) -> None:
        """Take the lock if the machine should stay awake. It is released as soon as that is no longer so."""
        if not self._held.is_set() and should_stay_awake(self._node):
            self._held.set()
            run_in_thread("sleep-lock", self._hold_while_needed)

    def _hold_while_needed(self) -> None:
        try:
            # `cat` ends, and the lock with it, when its input closes: also if this process is killed.
            with subprocess.Popen(
                [*INHIBIT_SLEEP, "cat"], stdin=subprocess.PIPE, stderr=subprocess.PIPE, text=True
            ) as inhibitor:
                while inhibitor.poll() is None and should_stay_awake(self._node):
                    if STOPPING.wait(RECHECK_S):
                        break
                _, error = inhibitor.communicate()
            self._log_new_error(error.strip())
        except OSError as error:
            self._log_new_error(str(error))
        finally:
            self._held.clear()

    def _log_new_error(self, error: str) -> None:
        if error and error != self._last_error:
            logger.warning("the machine cannot be kept awake: %s", error)
        self._last_error = error
