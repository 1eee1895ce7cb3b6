"""A fresh DMS_HOME for each test process, set before Django reads its settings.

Loaded with `-p tests.support.home` (pyproject.toml): pytest-django loads the settings before any conftest.
"""

from __future__ import annotations

import gc
import os
import shutil
import tempfile
from pathlib import Path

import pytest

from capabilities.rules.garbage_collection import settled
from dmsweb.launch.bytecode import bytecode_ensure

ROOT_VARIABLE = "DMS_TEST_ROOT"
DATABASE_VARIABLE = "DMS_TEST_DATABASE_URL"
# What a developer's shell may carry and no test may depend on.
FOREIGN = (
    "DATABASE_URL",
    "DATABASE_URL_FILE",
    "REDIS_URL",
    "REDIS_URL_FILE",
    "DMS_URL",
    "DMS_TOKEN",
    "DMS_PUBLIC_URL",
    "DMS_ALLOWED_HOSTS",
    "DMS_PORT",
    "DMS_KEYS_FD",
    "DMS_NODE",
    "DMS_NODE_ID",
    "DMS_HOST_DID",
    "DMS_BROKER_LISTEN",
    "DMS_WORKER_DATABASE_URL",
    "DMS_WORKER_REDIS_URL",
)


def on_postgresql() -> bool:
    """Say whether the tests of this run that use the database use PostgreSQL (`./dms test --database postgresql`)."""
    return bool(os.environ.get(DATABASE_VARIABLE))


def _own_home() -> Path:
    """Make this process' home; the root is made by the first process and inherited by xdist's workers."""
    root = os.environ.get(ROOT_VARIABLE)
    if not root or "PYTEST_XDIST_WORKER" not in os.environ:
        root = tempfile.mkdtemp(prefix="dms-test-")
        Path(root).chmod(0o711)  # a service under another user (PostgreSQL) reaches its own folder
        os.environ[ROOT_VARIABLE] = root
        bytecode_ensure()
    home = Path(root, os.environ.get("PYTEST_XDIST_WORKER", "main"))
    home.mkdir(exist_ok=True)
    for name in FOREIGN:
        os.environ.pop(name, None)
    os.environ["DMS_HOME"] = str(home)
    # A site in a test has no libp2p host unless the test asks for one (`tests.support.site.P2P`).
    os.environ["DMS_P2P"] = "off"
    # Tests load no rules into the machine's own namespace. The sites of a test-bed do not inherit this.
    os.environ["DMS_FIREWALL"] = "off"
    # The addresses that tests give to sites are not theirs to call.
    os.environ["DMS_CERTIFICATE_ANSWER_S"] = "0"
    # The keys are worth nothing, and to stretch a passphrase takes as long as loading half the site.
    os.environ.setdefault("DMS_KEYSTORE_N", "1024")
    # Several sites may start at once on two processors.
    os.environ.setdefault("DMS_READY_TIMEOUT_S", "240")
    if on_postgresql():
        os.environ["DATABASE_URL"] = os.environ[DATABASE_VARIABLE]
    return home


HOME = _own_home()


@pytest.hookimpl(tryfirst=True)
def pytest_load_initial_conftests() -> None:
    """Switch the garbage collector off: collecting the tests frees nothing, and it would take a tenth of the time."""
    gc.disable()


@pytest.hookimpl(tryfirst=True)
def pytest_runtestloop() -> None:
    """Exclude the code and the tests from garbage collection, and switch it on."""
    settled()
    gc.enable()


@pytest.hookimpl(trylast=True)
def pytest_unconfigure(config: pytest.Config) -> None:
    """Remove the homes when the first process ends."""
    if "PYTEST_XDIST_WORKER" not in os.environ and not os.environ.get("DMS_KEEP_TEST_HOME"):
        shutil.rmtree(os.environ[ROOT_VARIABLE], ignore_errors=True)
