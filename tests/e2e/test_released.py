"""What the releases have promised: their homes open whole, and programs written against the last one keep running.

The shared data holds a kit of each release, with its homes and its programs.
"""

import fcntl
import json
import math
import runpy
import sqlite3
import subprocess
import sys
import tarfile
from contextlib import closing, contextmanager

import pytest

from tests.support.live.release_checks import CHECK_S, run_release_check
from tests.support.releases import V0_1, V0_2, V0_3, V0_4, V0_5, V0_6, V0_7, get_release_kit
from tests.support.site import running_site

pytestmark = pytest.mark.timeout(CHECK_S + 60)
# A kit's home grows older, and a site rightly deletes what is old.
KEEP_EVERYTHING = {
    f"DMS_{name}_S": "1000000000"
    for name in (
        *("DEPLOYMENT_KEPT", "EVENT_RETENTION", "AUDIT_KEPT", "LOG_KEPT", "EXPIRED_KEPT", "USAGE_KEPT"),
        *("FILES_KEPT", "IMAGE_KEPT", "JOB_CACHE_KEPT", "RESULTS_LATE", "IDEMPOTENCY_KEPT", "CHARGES_KEPT"),
        *("NOTICES_KEPT", "DELIVERIES_KEPT", "BACKUP_RECENT", "BACKUP_PROOF"),
    )
}
SETTINGS = {**KEEP_EVERYTHING, "DMS_FIREWALL": "off", "DMS_P2P": "off", "DMS_PORTS_BIND": "127.0.0.1"}
# Later releases have more kinds of notices, and count a stopped deployment among the users of a secret.
GROWN_LISTS = ("/Kinds", "/UsedBy")
# The checks of the kits 0.1 and 0.2 make the same changes.
EXTEND_TOKENS = """
UPDATE accounts_apitoken SET expiry = '2057' || substr(expiry, 5) WHERE expiry LIKE '2027-%';
UPDATE accounts_personinvitation SET expires_at = '2057' || substr(expires_at, 5) WHERE expires_at LIKE '2027-%';
UPDATE node_invitation SET expires_at = '2057' || substr(expires_at, 5) WHERE expires_at LIKE '2027-%';
"""
MOVE_USAGE_TO_TODAY = """
CREATE TEMP TABLE age AS SELECT CAST(julianday('now') - julianday(max(hour)) AS integer) AS days
    FROM deployments_usagehour;
UPDATE deployments_usagehour SET hour = datetime(hour, (SELECT days FROM age) || ' days');
"""
USE_SECRETS = """
import json, sys
import describe_home as kit
facts = json.load(open("home.json"))["facts"]
kit.secrets_reach_a_new_container(kit.Site(sys.argv[1], facts), facts)
"""


def list_losses(stored, found, path="home"):
    """Return the paths in `stored` that `found` lacks, or at which it differs. It may have more members and rows."""
    if isinstance(stored, dict) and isinstance(found, dict):
        return [loss for key in stored for loss in list_losses(stored[key], found.get(key), f"{path}/{key}")]
    if isinstance(stored, list) and (path.endswith(GROWN_LISTS) or (stored and isinstance(stored[0], dict))):
        return [f"{path}: {row}" for row in stored if all(list_losses(row, other) for other in found)]
    if isinstance(stored, float) and isinstance(found, float) and math.isclose(stored, found):
        return []
    return [] if stored == found else [f"{path}: {stored!r} is now {found!r}"]


@contextmanager
def lock_kit(release):
    """Wait for other checks of the kit, whose sites have the same keys."""
    kit = get_release_kit(release)
    with (kit / "home.tar.gz").open("rb") as file:
        fcntl.flock(file, fcntl.LOCK_EX)
        yield kit


@contextmanager
def open_home(kit, folder, *, port=0, sql="", **settings):
    """Run this release on the home in a folder of the kit's archive."""
    with running_site(SETTINGS | settings, start=False) as site:
        with tarfile.open(kit / "home.tar.gz") as archive:
            archive.extractall(site.home.parent, filter="fully_trusted")
        (site.home.parent / folder).rename(site.home)
        if sql:
            with closing(sqlite3.connect(site.home / "db" / "dms.sqlite3")) as database:
                database.executescript(sql)
        site.up("--port", str(port))
        yield site


def read_description(kit):
    return json.loads((kit / "home.json").read_text())


def list_lost_data(kit, site, stored=None):
    """Have the kit's program describe the site, and compare that with the description by the kit's release."""
    stored = stored or read_description(kit)
    (file := site.home.with_name("facts.json")).write_text(json.dumps(stored.pop("facts")))
    command = [sys.executable, "-B", kit / "describe_home.py", site.url, file]
    found = json.loads(subprocess.check_output(command, cwd=file.parent))
    return list_losses(stored, found)


@pytest.mark.ci
def test_home_of_the_last_release_opens_with_all_its_data():
    with lock_kit(V0_7) as kit, open_home(kit, "lab") as site:
        assert list_lost_data(kit, site) == []
        assert (site.home / "before-change" / "dms.sqlite3").exists()


@pytest.mark.parametrize(
    ("release", "folder", "options"),
    [
        (V0_6, "lab", {}),
        (V0_5, "home", {"DMS_TLS": "self"}),
        (V0_4, "home", {}),
    ],
    ids=["0.6", "0.5", "0.4"],
)
def test_home_of_an_earlier_release_opens_with_all_its_data(release, folder, options):
    with lock_kit(release) as kit, open_home(kit, folder, **options) as site:
        assert list_lost_data(kit, site) == []


def test_home_of_release_0_3_opens_with_all_its_data():
    with lock_kit(V0_3) as kit, open_home(kit, "lab", port=15681) as site:
        # The partner's home has the same tables, which take long to migrate. Its questions go here, unchecked.
        stored = read_description(kit)
        stored["facts"]["partner"] = {"url": site.url, "tokens": stored["facts"]["tokens"]}
        stored["behaviors"] = {
            key: value for key, value in stored["behaviors"].items() if not key.startswith("partner ")
        }
        del stored["volumes"]["far-data"]  # the partner stores it
        assert list_lost_data(kit, site, stored) == []


def test_backup_and_signed_statement_of_release_0_3_are_accepted():
    run_release_check(V0_3, "restore")


def test_home_of_release_0_2_opens_with_all_its_data_and_its_secrets():
    with lock_kit(V0_2) as kit, open_home(kit, f"home-{V0_2}", sql=MOVE_USAGE_TO_TODAY) as site:
        assert list_lost_data(kit, site) == []
        subprocess.run([sys.executable, "-B", "-c", USE_SECRETS, site.url], cwd=kit, check=True)


def test_home_of_release_0_1_opens_with_all_its_data_and_its_logins():
    """It was packed with running work, so only the kit's own comparison knows what may change."""
    with lock_kit(V0_1) as kit, open_home(kit, f"home-{V0_1}", sql=EXTEND_TOKENS) as site:
        program = runpy.run_path(str(kit / "describe_home.py"))
        stored = json.loads(
            (kit / "home.json").read_text().replace('"ExpiresAt": "2027-', '"ExpiresAt": "2057-')
        )
        try:
            assert list(program["compare"](stored, program["describe"](site.url, stored["facts"]))) == []
            assert list(program["logins"](site.url, stored["facts"])) == []
        finally:
            for deployment in site.cli("ps", "--quiet").stdout.split():
                site.cli("delete", deployment, "--stop", "--grace", "0", check=False)


@pytest.mark.ci
def test_no_documented_name_of_the_last_release_is_gone():
    run_release_check(V0_7, "surface")


def test_programs_and_the_client_of_the_last_release_work_with_this_site():
    run_release_check(V0_7, "rest", "cli", "api", "wheel")
