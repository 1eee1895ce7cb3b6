"""Fixtures and settings of every test.

A test process has a DMS_HOME of its own (tests.support.home). Settings that are only cheaper are set here: a
fast password hasher, static files without a manifest, an in-memory broker, cache and channel layer for tests
that ask for no Redis.
"""

import logging
import os
import socketserver
import ssl
import sys
import uuid
from collections import defaultdict
from collections.abc import Iterator
from functools import cache
from pathlib import Path
from typing import TYPE_CHECKING

import httpx._transports.default
import hypothesis
import pytest

from tests.support import engine, migrated_databases, services
from tests.support.endpoint_guard import no_endpoint_outside_homes
from tests.support.examples import count_examples, is_soak
from tests.support.home import HOME, on_postgresql
from tests.support.site import INTERRUPTED
from tests.support.template_variables import undefined_template_variables
from tests.support.testbed import SHARED, shared_testbed, testbed

if TYPE_CHECKING:
    from docker import DockerClient

__all__ = ["no_endpoint_outside_homes", "shared_testbed", "testbed", "undefined_template_variables"]

# pytest explains failed assertions only in test modules, plugins, and what is registered here.
pytest.register_assert_rewrite(
    "tests.support.deployments",
    "tests.support.executors",
    "tests.support.live",
    "tests.support.multisite",
    "tests.support.node",
    "tests.support.storage",
    "tests.support.web",
)


class LoggerRegistry(dict):
    """pytest walks through all loggers before each test, while a fixture's thread may be creating one."""

    def values(self):
        return self.copy().values()


def raise_unless_client_left(*_: object) -> None:
    """Replace `handle_error` of all test servers, which would print a traceback for each client that hangs up."""
    if not isinstance(error := sys.exception(), ConnectionError | ssl.SSLError):
        raise error


def pytest_configure(config: pytest.Config) -> None:
    """Make the settings cheap."""
    logging.root.manager.loggerDict = LoggerRegistry(logging.root.manager.loggerDict)
    socketserver.BaseServer.handle_error = raise_unless_client_left
    # How long an example takes says how busy the machine is, and nothing of the code.
    # `./dms test` tries the same examples each time, so that it fails for a change and not by chance.
    fixed = {} if is_soak() else {"derandomize": True, "database": None}
    hypothesis.settings.register_profile("calm", max_examples=count_examples(100), deadline=None, **fixed)
    hypothesis.settings.load_profile("calm")
    # Otherwise each client reads all certificate authorities, which takes more time than what it asks.
    transport = httpx._transports.default
    transport.create_ssl_context = cache(transport.create_ssl_context)
    from django.conf import settings
    from django.test import TransactionTestCase

    from tests.support.database_cleanup import empty_databases

    settings.PASSWORD_HASHERS = ["django.contrib.auth.hashers.MD5PasswordHasher"]
    settings.STORAGES = settings.STORAGES | {
        "staticfiles": {"BACKEND": "django.contrib.staticfiles.storage.StaticFilesStorage"}
    }
    # Otherwise each client of a test looks through all static files.
    settings.WHITENOISE_AUTOREFRESH, settings.WHITENOISE_USE_FINDERS = True, False
    settings.CHANNEL_LAYERS = {"default": {"BACKEND": "channels.layers.InMemoryChannelLayer"}}
    settings.CELERY_BROKER_URL = "memory://"
    # In place, because Django may have read this setting already.
    settings.CACHES["default"] = {"BACKEND": "django.core.cache.backends.locmem.LocMemCache"}
    TransactionTestCase._fixture_teardown = empty_databases


def fixtures_of(item: pytest.Item) -> list[str]:
    """Return the names of the fixtures that a test uses, directly or not."""
    return list(getattr(item, "fixturenames", ()))


def pytest_itemcollected(item: pytest.Function) -> None:
    """On PostgreSQL one database holds the nonces, too."""
    for mark in item.iter_markers("django_db") if on_postgresql() else ():
        if isinstance(mark.kwargs.get("databases"), list):
            mark.kwargs["databases"][:] = ["default"]


@pytest.hookimpl(trylast=True)
def pytest_runtest_teardown(item: pytest.Item, nextitem: pytest.Item | None) -> None:
    """Take the shared test-bed down after the last test that wants it."""
    if "shared_testbed" in fixtures_of(item) and (
        nextitem is None or "shared_testbed" not in fixtures_of(nextitem)
    ):
        SHARED.end()


def pytest_keyboard_interrupt() -> None:
    """Let the sites remove what their tests could not."""
    INTERRUPTED.set()


@pytest.hookimpl(trylast=True)
def pytest_sessionfinish() -> None:
    """Take the shared test-bed down if the run has ended early."""
    SHARED.end()


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter) -> None:
    """List for people what was skipped and why."""
    skipped: dict[str, list[str]] = defaultdict(list)
    for report in terminalreporter.stats.get("skipped", ()):
        reason = str(report.longrepr[2] if isinstance(report.longrepr, tuple) else report.longrepr)
        skipped[reason.removeprefix("Skipped: ")].append(Path(report.fspath).stem)
    if skipped:
        terminalreporter.section("what this machine could not show")
    for reason, modules in sorted(skipped.items()):
        terminalreporter.line(f"{len(modules):4d} x {reason}\n       in {', '.join(sorted(set(modules)))}")


@pytest.fixture(autouse=True)
def same_settings() -> Iterator[None]:
    """Undo what a command in this process has set for its children, such as DMS_HOME: later tests start some, too."""
    before = {name: value for name, value in os.environ.items() if name.startswith("DMS_")}
    yield
    for name in [name for name in os.environ if name.startswith("DMS_") and name not in before]:
        del os.environ[name]
    os.environ.update(before)


@pytest.fixture(params=["peer", "guest"], ids=["site", "account"])
def guest_kind(request: pytest.FixtureRequest) -> str:
    """Each of `Identity.GUEST_KINDS`, for `tests.support.deployments.guest_jobs.create_guest`."""
    return request.param


@pytest.fixture(autouse=True)
def empty_cache() -> None:
    """Begin each test without what limits have counted in earlier ones."""
    from django.core.cache import caches

    caches["default"].clear()


@pytest.fixture(scope="session")
def django_db_keepdb(django_db_modify_db_settings: None) -> bool:
    """Let Django take over test databases that were migrated once for all processes."""
    from django.conf import settings

    migrated_databases.prepare_test_databases(settings.DATABASES)
    return True


@pytest.fixture(scope="session")
def docker_client() -> Iterator[DockerClient]:
    """A client of the real Docker Engine."""
    client = engine.connect_to_engine()
    yield client
    client.close()


@pytest.fixture(scope="session")
def redis_url() -> Iterator[str]:
    """A real Redis on a private unix socket (unix://...)."""
    folder = HOME / "redis"
    folder.mkdir(exist_ok=True)
    with services.run_redis(folder) as url:
        yield url


@pytest.fixture(scope="session")
def postgres_server() -> Iterator[str]:
    """A real PostgreSQL cluster of this test process."""
    with services.run_postgres() as url:
        yield url


@pytest.fixture(scope="module")
def postgres_url(postgres_server: str) -> str:
    """A migrated database of the module's own: what one leaves must not stand in another's way."""
    return _migrated_database(postgres_server)


@pytest.fixture
def postgres_spare_url(postgres_server: str) -> str:
    """A migrated database for one test that needs it empty, or leaves it unusable."""
    return _migrated_database(postgres_server)


def _migrated_database(server: str) -> str:
    template = migrated_databases.ensure_postgres_template(server)
    return services.create_postgres_database(server, f"dms_{uuid.uuid4().hex}", template)
