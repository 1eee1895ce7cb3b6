"""One change of the service: another release, other settings, another database. If it fails, the service is as before.

1. The service stops after it has told other sites that it will be away. Containers continue.
2. The databases are copied.
3. The unit, the settings and the release are replaced, and the service starts.
4. If any of this fails or is interrupted, all of it is put back, and the service starts as it was.

When a site moves to PostgreSQL, the settings name the new database only after it has all rows. So a change that was
killed can be repeated: until then the SQLite databases count.
"""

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
class DesiredService:
    """The command of the service: `dms ARGUMENTS` of the release in `folder`, with these environment variables."""

    folder: Path
    arguments: Sequence[str]
    what: str
    settings: Mapping[str, str]


@dataclass(frozen=True, slots=True)
class ServiceSnapshot:
    """The service before the change. Members are None where there was none."""

    unit: str | None
    settings: str | None
    folder: Path | None
    running: bool

    @classmethod
    def read(cls) -> ServiceSnapshot:
        """Return the present state."""
        return cls(
            _read_if_exists(places.UNIT),
            _read_if_exists(places.SETTINGS),
            release.find_current(),
            unit.is_running(),
        )


def apply(desired: DesiredService, report: Callable[[str], object]) -> None:
    """Make the change and wait until the service is ready. After any failure, raise Refusal or OSError."""
    before = ServiceSnapshot.read()
    current_settings = places.read_settings() or unit.read_environment()
    data = places.HOME.path("db", "dms.sqlite3").exists() or "DATABASE_URL" in current_settings
    held = before.running and _notify_peers_of_absence(before.folder, "extend", ABSENT_S, report)
    moves = data and "DATABASE_URL" in desired.settings and "DATABASE_URL" not in current_settings
    saved = False
    with _override_signals(_interrupt, signal.SIGTERM, signal.SIGHUP):
        try:
            unit.stop()
            if held:  # before the copy, to which a failure goes back
                _notify_peers_of_absence(before.folder, "hold", ABSENT_S, report)
            # Another host may write meanwhile, and to go back to a copy would lose that.
            if data and "worker" not in desired.arguments and not membership.is_host(places.HOME):
                report("copying the databases")
                _run_site_data_step(desired.folder, "save", COPY)
                saved = True
            if moves:
                report("moving the data to PostgreSQL")
                _move_to_postgresql(desired)
            release.activate(desired.folder)
            places.write_settings(desired.settings)
            places.UNIT.write_text(unit.render_unit(desired.arguments, desired.what, desired.settings))
            unit.start(report)
        except BaseException as error:
            if not before.running and not saved:
                unit.stop()
                # The address of a database that the site has never reached must not bind the next attempt.
                is_new = "DATABASE_URL" in desired.settings and "DATABASE_URL" not in current_settings
                if is_new and not places.HOME.path(*record.FILE).exists():
                    _restore_file(places.SETTINGS, before.settings)
                raise
            reason = str(error) or "interrupted"
            report(f"this failed, and the service goes back: {reason}")
            with _override_signals(signal.SIG_IGN, signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
                _roll_back(before, desired.folder if saved else None, report)
            raise Refusal(
                "change_failed",
                f"{reason}; the service {'runs' if before.running else 'is'} as before, with its data",
                status=500,
                hint="nothing is lost; correct the reason and try again",
            ) from error
    if moves:
        for file in places.HOME.path("db").glob("*.sqlite3*"):
            file.unlink()


@contextmanager
def _override_signals(handler: Any, *numbers: signal.Signals) -> Iterator[None]:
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


def _move_to_postgresql(desired: DesiredService) -> None:
    """Copy all rows to PostgreSQL, from SQLite databases with the tables of the wanted release."""
    try:
        _run_site_data_step(desired.folder, "migrate", "-")
        _run_site_data_step(desired.folder, "save", MOVING)
        _run_site_data_step(desired.folder, "move", MOVING, DATABASE_URL=desired.settings["DATABASE_URL"])
    finally:
        shutil.rmtree(MOVING, ignore_errors=True)


def _roll_back(before: ServiceSnapshot, loader: Path | None, report: Callable[[str], object]) -> None:
    unit.stop()
    _restore_file(places.UNIT, before.unit)
    _restore_file(places.SETTINGS, before.settings)
    if before.folder:
        release.activate(before.folder)
    if loader:
        if "DATABASE_URL" not in places.read_settings():
            places.HOME.path("db", "postgresql").unlink(missing_ok=True)
        _run_site_data_step(loader, "load", COPY)
    if before.running:
        unit.start(report)


def _run_site_data_step(folder: Path, action: str, argument: object, **more: str) -> None:
    completed = places.run_as_service_user(folder / "bin" / "python", *DATA, action, str(argument), **more)
    if completed.returncode:
        raise OSError((completed.stderr.strip() or "no message").splitlines()[-1])


def _notify_peers_of_absence(
    folder: Path | None, action: str, argument: object, report: Callable[[str], object]
) -> bool:
    """Have the old release tell other sites, because it knows the tables; return whether it could."""
    if folder is None:
        return False
    completed = places.run_as_service_user(folder / "bin" / "python", *DATA, action, str(argument))
    for name in completed.stdout.split("\n") if not completed.returncode else ():
        if name:
            report(f"{name} does not answer: work there that may be placed anew could end meanwhile")
    return not completed.returncode


def _read_if_exists(path: Path) -> str | None:
    return path.read_text() if path.exists() else None


def _restore_file(path: Path, text: str | None) -> None:
    if text is None:
        path.unlink(missing_ok=True)
    else:
        path.write_text(text)
