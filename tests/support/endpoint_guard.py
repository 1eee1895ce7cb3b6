"""Fails a test that starts an iroh endpoint where its packets could reach a real router or relay.

`tests.support.home` sets the variable with which the product refuses to bind outside the homes of a test-bed. A site
only logs that refusal and goes on, so this module reads the logs.
"""

import logging
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

import pytest

REFUSAL = "outside the network namespaces"


class EndpointGuard(logging.Handler):
    """Collects the refusals in this process and in the logs of the watched homes."""

    def __init__(self) -> None:
        super().__init__(logging.ERROR)
        self._homes: set[Path] = set()
        self._read_sizes: dict[Path, int] = {}
        self._refusals: list[str] = []

    def emit(self, record: logging.LogRecord) -> None:
        if REFUSAL in (text := self.format(record)):
            self._refusals.append(text)

    def watch(self, home: Path) -> None:
        self._homes.add(home)

    def check(self) -> None:
        """Fail if an endpoint has been refused since the last check."""
        for home in tuple(self._homes):
            for log in home.glob("log/*.log"):
                with suppress(OSError):
                    self._read_new_lines(log)
        refusals, self._refusals = self._refusals, []
        if refusals:
            pytest.fail(f"start iroh only in the homes of a test-bed: {refusals[0]}", pytrace=False)

    def _read_new_lines(self, log: Path) -> None:
        with log.open("rb") as file:
            read_size = self._read_sizes.get(log, 0)
            was_rotated = log.stat().st_size < read_size
            file.seek(0 if was_rotated else read_size)
            self._refusals += [f"{log}: {line.decode()}" for line in file if REFUSAL.encode() in line]
            self._read_sizes[log] = file.tell()


GUARD = EndpointGuard()


@pytest.fixture(autouse=True)
def no_endpoint_outside_homes() -> Iterator[None]:
    logger = logging.getLogger("workers.iroh")
    logger.addHandler(GUARD)
    yield
    logger.removeHandler(GUARD)
    GUARD.check()
