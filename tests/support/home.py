"""A fresh DMS_HOME for each test process, set before Django reads its settings.

Loaded with `-p tests.support.home` (pyproject.toml): pytest-django loads the settings before any conftest.
"""

import gc
import os
import shutil
import signal
import sys
import sysconfig
import tempfile
from pathlib import Path

import pytest

from capabilities.config.garbage_collection import freeze_loaded_objects
from capabilities.rules.product import ROOT
from dmsweb.launch.assets import try_update_static_assets
from dmsweb.testbed.rules import SEALED_PREFIX
from tests.launcher.pytest_run import DATABASE_VARIABLE, ROOT_VARIABLE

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


def _create_home() -> Path:
    """Make this process' home. Its folder comes from the first process of the run, which may be this one."""
    if OWNS_ROOT:
        root = os.environ[ROOT_VARIABLE] = tempfile.mkdtemp(prefix="dms-test-")
        Path(root).chmod(0o711)  # a service under another user (PostgreSQL) reaches its own folder
    home = Path(os.environ[ROOT_VARIABLE], str(os.getpid()))
    home.mkdir(exist_ok=True)
    for name in FOREIGN:
        os.environ.pop(name, None)
    os.environ["DMS_HOME"] = str(home)
    # A site in a test has no libp2p host unless the test asks for one (`tests.support.site.P2P`).
    os.environ["DMS_P2P"] = "off"
    # Tests load no rules into the machine's own namespace. The sites of a test-bed do not inherit this.
    os.environ["DMS_FIREWALL"] = "off"
    # An iroh endpoint searches for a router and calls public relays, so it may bind only where there is no way out.
    os.environ["DMS_IROH_NAMESPACE_PREFIX"] = SEALED_PREFIX
    # The addresses that tests give to sites are not theirs to call.
    os.environ["DMS_CERTIFICATE_ANSWER_S"] = "0"
    # The keys are worth nothing, and to stretch a passphrase takes as long as loading half the site.
    os.environ.setdefault("DMS_KEYSTORE_N", "1024")
    # Several sites may start at once on two processors.
    os.environ.setdefault("DMS_READY_TIMEOUT_S", "240")
    if on_postgresql():
        os.environ["DATABASE_URL"] = os.environ[DATABASE_VARIABLE]
    return home


def _prepare_checkout() -> None:
    """Do what `./dms` does for its own environment, so that plain `pytest` works in any other."""
    if not Path(sysconfig.get_path("purelib"), "dmsweb.pth").exists():
        # Tests start processes with `python -P`, and in other folders.
        os.environ["PYTHONPATH"] = os.pathsep.join(filter(None, [str(ROOT), os.environ.get("PYTHONPATH")]))
    # Otherwise each process of the run would compile the same files again.
    os.environ.pop("PYTHONDONTWRITEBYTECODE", None)
    sys.dont_write_bytecode = False
    # A shell starts a background job with SIGINT ignored. Its children inherit that, and tests press Ctrl-C.
    signal.signal(signal.SIGINT, signal.default_int_handler)
    try_update_static_assets()


OWNS_ROOT = ROOT_VARIABLE not in os.environ
HOME = _create_home()


@pytest.hookimpl(tryfirst=True)
def pytest_load_initial_conftests() -> None:
    """Prepare the run, before pytest-django loads the settings."""
    if "PYTEST_XDIST_WORKER" not in os.environ:
        _prepare_checkout()
    # Collecting the tests frees nothing, and the garbage collector would take a tenth of its time.
    gc.disable()


@pytest.hookimpl(tryfirst=True)
def pytest_runtestloop() -> None:
    """Exclude the code and the tests from garbage collection, and switch it on."""
    freeze_loaded_objects()
    gc.enable()


@pytest.hookimpl(trylast=True)
def pytest_unconfigure(config: pytest.Config) -> None:
    """Remove this process' home, or all homes if it is the first process."""
    if not os.environ.get("DMS_KEEP_TEST_HOME"):
        shutil.rmtree(HOME.parent if OWNS_ROOT else HOME, ignore_errors=True)
