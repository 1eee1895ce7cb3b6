"""Shows how far a run is, in a line now and then instead of thousands of dots, and each failure at once."""

import time

import pytest

EVERY_S = 20


class Progress:
    def __init__(self, config: pytest.Config) -> None:
        self._config = config
        self._began = self._shown = time.monotonic()
        self._running: set[str] = set()
        self._total = self._done = self._failed = 0

    @pytest.hookimpl(optionalhook=True)
    def pytest_xdist_node_collection_finished(self, ids: list[str]) -> None:
        self._total = len(ids)

    def pytest_collection_finish(self, session: pytest.Session) -> None:
        self._total = len(session.items)

    @pytest.hookimpl(wrapper=True)
    def pytest_report_teststatus(self):
        category, _letter, word = yield
        return category, "", word

    def pytest_runtest_logstart(self, nodeid: str) -> None:
        self._running.add(nodeid)

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        if report.failed:
            self._failed += 1
            self._write(f"FAILED {report.nodeid}\n{report.longreprtext}")

    def pytest_runtest_logfinish(self, nodeid: str) -> None:
        self._done += 1
        if (now := time.monotonic()) - self._shown >= EVERY_S:
            self._shown = now
            minutes, seconds = divmod(round(now - self._began), 60)
            modules = sorted({one.partition(".py")[0].rpartition("/")[2] for one in self._running})
            failed = f", {self._failed} failed" if self._failed else ""
            self._write(
                f"{minutes:2}:{seconds:02}  {self._done} of {self._total}{failed}: {', '.join(modules)}"
            )
        self._running.discard(nodeid)

    def _write(self, text: str) -> None:
        reporter = self._config.pluginmanager.get_plugin("terminalreporter")
        reporter.write_line(text)
        reporter.flush()
