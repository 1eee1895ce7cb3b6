"""`volume sync`: one pass between a folder of a person's computer and one of a volume. That computer leads it."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterator
from typing import Any, Final

from deployments.spec.formats.entries import describe_link_escape
from workers.storage.browse.space import UNLIMITED
from workers.storage.browse.tree import Fault
from workers.storage.transfer.end import End, Hello
from workers.storage.transfer.exclusions import NO_EXCLUSIONS, Exclusions
from workers.storage.transfer.known import SameTimes
from workers.storage.transfer.listing import Entry, named
from workers.storage.transfer.passes import Pair, Pass, Tally
from workers.storage.transfer.program import Receiver, Sender, methods_of
from workers.storage.transfer.writer import Room

BARRED: Final = "pipes, and links that lead out of the folder"


class LocalEnd(End):
    """The end on this computer, which works in this process."""

    def __init__(self, folder: int, *, sends: bool, exclusions: Exclusions = NO_EXCLUSIONS) -> None:
        self.name, self._answers, self._unanswered = "this computer", deque(), deque()
        room = Room(UNLIMITED, "", 0, lambda: 0)
        end = Sender(folder, _nothing) if sends else Receiver(folder, _nothing, room)
        end.enters = exclusions.enters  # an excluded folder may be huge, or unreadable
        self._methods = methods_of(end)
        self.hello = Hello(root=False, boot="", seed="")

    def send(self, *request: Any, body: bytes = b"") -> None:
        """Do the work at once."""
        answer, body = self._methods[request[0]](body, *request[1:])
        self._answers.append(({"is": answer}, body))


def _nothing() -> None:
    return


class Sync(Pass):
    """A pass that leaves alone what only the target has, unless it is to `delete` that.

    Numbers of users mean nothing between two computers. So what exists keeps its owner, and what is new gets that of
    the target's folder; `owner` replaces both.

    The volume's end lists its next page, and writes a batch, while this computer goes on with its own work.
    """

    def __init__(
        self,
        source: End,
        target: End,
        advanced: Callable[[int], None],
        *,
        delete: bool,
        owner: tuple[int, int] | None,
        checksum: bool = False,
        exclusions: Exclusions = NO_EXCLUSIONS,
    ) -> None:
        super().__init__(source, target, SameTimes(checksum=checksum), advanced)
        self._delete, self._owner, self._owners = delete, owner, target.hello.root
        self._exclusions = exclusions
        self._downloads = not isinstance(source, LocalEnd)
        self.deleted = 0
        self.links: list[Entry] = []
        self._made = ""
        self._await_batch: Callable[[], object] = _nothing

    def run(self, *, last: bool, flush: bool = True) -> Tally:
        """Copy what differs, and wait until the target has written the last batch."""
        super().run(last=last, flush=flush)
        self._await_batch()
        return self.tally

    def _change(self, steps: list[tuple[Any, ...]], data: bytes, finished: list[Entry]) -> None:
        await_earlier, steps = self._await_batch, list(self._revised(steps))
        self._await_batch = self._target.ask_ahead(list[str], "change", steps, self._owners, body=data)
        await_earlier()

    def _revised(self, steps: list[tuple[Any, ...]]) -> Iterator[tuple[Any, ...]]:
        """Yield the steps so that no later sync takes the copy of a file that has changed or gone for whole."""
        for step in steps:
            act, path = step[:2]
            if act == "make":
                self._made, entry = path, Entry(*step[1:])
                if entry.kind != "hard" or entry.to not in self._gone:
                    yield step
            elif path in self._gone:
                if act == "write":
                    yield step
                elif act == "finish" and path == self._made:
                    yield "remove", path
            elif act == "finish" and path in self._changed:
                entry = Entry(*step[1:])
                yield act, *entry._replace(mtime_ns=entry.mtime_ns - 1)[:8]
            else:
                yield step

    def _pages(self, end: End) -> Iterator[list[Entry]]:
        coming = end.ask_ahead(list[Entry], "page")
        while page := coming()[0]:
            coming = end.ask_ahead(list[Entry], "page")
            yield page

    def _list_source(self) -> Iterator[Entry]:
        return self._exclusions.filter_source(super()._list_source())

    def _pairs(self) -> Iterator[Pair]:
        top = None
        for here, there in self._exclusions.filter_deletions(super()._pairs()):
            if here is None:
                if self._delete:
                    self.deleted += 1
                    yield None, there
            elif top is None:
                top = there
            elif self._downloads and _is_barred(here):
                self.tally.left_out[BARRED] += 1
            elif there and there.kind == "folder" != here.kind and not self._delete:
                text = f"{named(here.path)} is a folder on {self._target.name}, which only --delete replaces"
                raise Fault("in_the_way", text)
            else:
                if here.kind == "link":
                    self.links.append(here)
                uid, gid = self._owner or ((there or top).uid, (there or top).gid)
                yield here._replace(uid=uid, gid=gid), there


def _is_barred(entry: Entry) -> bool:
    """Say whether an entry must not come to a person's computer, as with `cp`: a workload has made it."""
    outward = entry.kind == "link" and describe_link_escape(
        entry.to.encode("latin-1", "replace"), entry.path.count("/")
    )
    return entry.kind == "pipe" or bool(outward)
