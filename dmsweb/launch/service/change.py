"""One change of the service: another release, other settings, another database. If it fails, the service is as before.

1. The service stops after it has told other sites that it will be away. Containers continue.
2. The databases are copied.
3. The unit, the settings and the release are replaced, and the service starts.
4. If any of this fails or is interrupted, all of it is put back, and the service starts as it was.

When a site moves to PostgreSQL, the settings name the new database only after it has all rows. So a change that was
killed can be repeated: until then the SQLite databases count.
"""

from __future__ import annotations

import shutil
import signal
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from capabilities.rules.refusal import Refusal
from dmsweb.database import record
from dmsweb.launch.hosts import membership
from dmsweb.launch.service import places, release, unit

COPY = places.HOME.path("before-change")
MOVING = places.HOME.path("sqlite")
ABSENT_S = 600
DATA = ("-P", "-m", "dmsweb.launch.service.site_data")


@dataclass(frozen=True, slots=True)
class Wanted:
    """The command of the service: `dms ARGUMENTS` of the release in `folder`, with these environment variables."""

    folder: Path
    arguments: Sequence[str]
    what: str
    settings: Mapping[str, str]


@dataclass(frozen=True, slots=True)
class Before:
    """The service before the change. Members are None where there was none."""

    unit: str | None
    settings: str | None
    folder: Path | None
    running: bool

    @classmethod
    def read(cls) -> Before:
        """Return the present state."""
        return cls(_text(places.UNIT), _text(places.SETTINGS), release.current(), unit.running())


def apply(wanted: Wanted, say: Callable[[str], object]) -> None:
    """Make the change and wait until the service is ready. After any failure, raise Refusal or OSError."""
    before = Before.read()
    known = places.settings() or unit.environment()
    data = places.HOME.path("db", "dms.sqlite3").exists() or "DATABASE_URL" in known
    held = before.running and _site_data(before.folder, "extend", ABSENT_S, say)
    moves = data and "DATABASE_URL" in wanted.settings and "DATABASE_URL" not in known
    saved = False
    with _signals(_interrupt, signal.SIGTERM, signal.SIGHUP):
        try:
            unit.stop()
            if held:  # before the copy, to which a failure goes back
                _site_data(before.folder, "hold", ABSENT_S, say)
            # Another host may write meanwhile, and to go back to a copy would lose that.
            if data and "worker" not in wanted.arguments and not membership.is_host(places.HOME):
                say("copying the databases")
                _require(wanted.folder, "save", COPY)
                saved = True
            if moves:
                say("moving the data to PostgreSQL")
                _move(wanted)
            release.switch(wanted.folder)
            places.settings_write(wanted.settings)
            places.UNIT.write_text(unit.text(wanted.arguments, wanted.what))
            unit.start(say)
        except BaseException as fault:
            if not before.running and not saved:
                unit.stop()
                # The address of a database that the site has never reached must not bind the next attempt.
                is_new = "DATABASE_URL" in wanted.settings and "DATABASE_URL" not in known
                if is_new and not places.HOME.path(*record.FILE).exists():
                    _put_back(places.SETTINGS, before.settings)
                raise
            why = str(fault) or "interrupted"
            say(f"this failed, and the service goes back: {why}")
            with _signals(signal.SIG_IGN, signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
                _back(before, wanted.folder if saved else None, say)
            raise Refusal(
                "change_failed",
                f"{why}; the service {'runs' if before.running else 'is'} as before, with its data",
                status=500,
                hint="nothing is lost; correct the reason and try again",
            ) from fault
    if moves:
        for file in places.HOME.path("db").glob("*.sqlite3*"):
            file.unlink()


@contextmanager
def _signals(handler: Any, *numbers: signal.Signals) -> Iterator[None]:
    """Handle these signals so for a while."""
    before = {number: signal.signal(number, handler) for number in numbers}
    try:
        yield
    finally:
        for number, former in before.items():
            signal.signal(number, former)


def _interrupt(*_: object) -> None:
    """Treat the end of the terminal or connection like Ctrl-C."""
    raise KeyboardInterrupt


def _move(wanted: Wanted) -> None:
    """Copy all rows to PostgreSQL, from SQLite databases with the tables of the wanted release."""
    try:
        _require(wanted.folder, "migrate", "-")
        _require(wanted.folder, "save", MOVING)
        _require(wanted.folder, "move", MOVING, DATABASE_URL=wanted.settings["DATABASE_URL"])
    finally:
        shutil.rmtree(MOVING, ignore_errors=True)


def _back(before: Before, loader: Path | None, say: Callable[[str], object]) -> None:
    unit.stop()
    _put_back(places.UNIT, before.unit)
    _put_back(places.SETTINGS, before.settings)
    if before.folder:
        release.switch(before.folder)
    if loader:
        if "DATABASE_URL" not in places.settings():
            places.HOME.path("db", "postgresql").unlink(missing_ok=True)
        _require(loader, "load", COPY)
    if before.running:
        unit.start(say)


def _require(folder: Path, what: str, argument: object, **more: str) -> None:
    done = places.as_user(folder / "bin" / "python", *DATA, what, str(argument), **more)
    if done.returncode:
        raise OSError((done.stderr.strip() or "no message").splitlines()[-1])


def _site_data(folder: Path | None, what: str, argument: object, say: Callable[[str], object]) -> bool:
    """Have the old release tell other sites, because it knows the tables; return whether it could."""
    if folder is None:
        return False
    done = places.as_user(folder / "bin" / "python", *DATA, what, str(argument))
    for name in done.stdout.split("\n") if not done.returncode else ():
        if name:
            say(f"{name} does not answer: work there that may be placed anew could end meanwhile")
    return not done.returncode


def _text(path: Path) -> str | None:
    return path.read_text() if path.exists() else None


def _put_back(path: Path, text: str | None) -> None:
    if text is None:
        path.unlink(missing_ok=True)
    else:
        path.write_text(text)
