"""A mailbox of bounded depth that a few threads empty. A message that does not fit is refused at once."""

import queue
import threading
from collections.abc import Callable
from concurrent.futures import Future
from typing import Any

from capabilities.rules.refusal import Refusal
from capabilities.rules.supplies import Holder, Holdings
from node.workers.stopping import Interrupted

IDLE_S = 10.0


def do_nothing() -> None:
    """Do nothing after a message."""


def _build_closed_refusal() -> Refusal:
    return Refusal("mailbox_closed", "this actor is stopping", status=503, hint="try again later")


class Mailbox:
    """Holds at most `depth` waiting messages; at most `workers` are handled at once, in order of arrival.

    `after` runs in the worker's thread after each message, and `closing` when the thread ends or has been idle.
    """

    def __init__(
        self,
        depth: int,
        workers: int,
        *,
        name: str = "mailbox",
        after: Callable[[], None] = do_nothing,
        closing: Callable[[], None] = do_nothing,
    ) -> None:
        if depth <= 0 or workers <= 0:
            raise ValueError(f"depth ({depth}) and workers ({workers}) must be positive")
        self._waiting: queue.Queue[tuple[Future[Any], Callable[[], Any], Holder] | None] = queue.Queue(depth)
        self._senders = Holdings()
        self._depth = depth
        self._workers = workers
        self._name = name
        self._after = after
        self._closing = closing
        self._lock = threading.Lock()
        self._threads: list[threading.Thread] = []
        self._idle = 0
        self._stopped = False

    @property
    def waiting(self) -> int:
        """The number of waiting messages."""
        return self._waiting.qsize()

    def put[Result](self, work: Callable[[], Result], sender: Holder = ()) -> Future[Result]:
        """Queue `work` within the sender's part; return its future, or Refusal `mailbox_full` / `mailbox_closed`."""
        future: Future[Result] = Future()
        with self._lock:
            if self._stopped:
                raise _build_closed_refusal()
            if not self._senders.has_capacity(sender, self._depth):
                raise Refusal(
                    "mailbox_full",
                    "the mailbox is full for this sender: "
                    f"{self._senders.count_held(sender)} of their messages wait, and "
                    f"each may use half of what the others leave of {self._depth} (DMS_MAILBOX_DEPTH)",
                    status=503,
                    hint="send it again in a moment; it has not been handled",
                )
            self._senders.add(sender)
            self._waiting.put_nowait((future, work, sender))
            if self._waiting.qsize() > self._idle and len(self._threads) < self._workers:
                thread = threading.Thread(target=self._run_worker, name=self._name, daemon=True)
                self._threads.append(thread)
                thread.start()
        return future

    def stop(self) -> None:
        """Refuse new messages, handle the waiting ones, and return when the threads have ended."""
        with self._lock:
            self._stopped = True
            threads = list(self._threads)
        for _ in threads:
            self._waiting.put(None)
        for thread in threads:
            thread.join()

    def _run_worker(self) -> None:
        while True:
            with self._lock:
                self._idle += 1
            try:
                item = self._waiting.get(timeout=IDLE_S)
            except queue.Empty:
                self._closing()
                item = self._waiting.get()
            with self._lock:
                self._idle -= 1
                if item is not None:
                    self._senders.add(item[2], -1)
            if item is None:
                self._closing()
                return
            self._handle(*item[:2])

    def _handle(self, future: Future[Any], work: Callable[[], Any]) -> None:
        # Skip a message whose sender stopped waiting for the answer.
        if not future.set_running_or_notify_cancel():
            return
        try:
            result = work()
        except Interrupted:
            self._after()
            future.set_exception(_build_closed_refusal())
        except BaseException as error:  # noqa: BLE001 - the caller that waits gets it
            self._after()
            future.set_exception(error)
        else:
            self._after()
            future.set_result(result)
