"""What machines of one site share: which addresses can be, and where they are kept."""

import stat
from pathlib import Path

import pytest

from dmsweb.home import Home
from dmsweb.launch import pins, site_addresses
from dmsweb.launch.broker import build_broker_command, build_embedded_broker_url
from dmsweb.launch.site_addresses import SharedAddresses
from dmsweb.settings import _build_databases

DATABASE = "postgresql://dms:pw@10.0.0.5:5432/dms"
REDIS = "redis://:pw@10.0.0.5:6379/0"


@pytest.mark.parametrize(
    ("database", "broker", "said"),
    [
        (DATABASE, REDIS, []),
        ("postgresql://dms:a%2Fb@10.0.0.5/dms", REDIS, []),
        ("postgresql://dms:a/b@10.0.0.5/dms", REDIS, ["%2F"]),
        ("", REDIS, ["SQLite"]),
        ("postgresql://dms@%2Fvar%2Frun/dms", REDIS, ["socket"]),
        ("mysql://x@y/z", REDIS, ["only PostgreSQL"]),
        (DATABASE, "unix:///run/redis.sock", ["private socket"]),
        (DATABASE, "redis://10.0.0.5:6379/0", ["no password"]),
        ("", "", ["SQLite", "private socket"]),
    ],
)
def test_addresses_unusable_by_other_machines_are_reported(
    database: str, broker: str, said: list[str]
) -> None:
    faults = SharedAddresses(database, broker).list_problems()
    assert len(faults) == len(said)
    for (fault, hint), words in zip(faults, said, strict=True):
        assert words in fault
        assert "_URL=" in hint


def test_loopback_addresses_are_detected() -> None:
    assert SharedAddresses(
        "postgresql://u:p@localhost/x", "redis://:p@127.0.0.1/0"
    ).list_loopback_variables() == [
        "DATABASE_URL",
        "REDIS_URL",
    ]
    assert SharedAddresses("postgresql://u:p@db.localhost/x", REDIS).list_loopback_variables() == [
        "DATABASE_URL"
    ]
    assert SharedAddresses(DATABASE, REDIS).list_loopback_variables() == []


def test_saved_addresses_are_readable_only_by_their_owner(tmp_path: Path) -> None:
    home = Home(tmp_path / "home")
    home.create()
    assert site_addresses.load_addresses(home) is None
    given = SharedAddresses(DATABASE, REDIS, "did:key:zHost")
    site_addresses.save_addresses(home, SharedAddresses("old", "old"))
    site_addresses.save_addresses(home, given)
    assert site_addresses.load_addresses(home) == given
    assert stat.S_IMODE((home.root / "secrets" / "worker.json").stat().st_mode) == 0o600
    site_addresses.delete_addresses(home)
    assert site_addresses.load_addresses(home) is None


def test_embedded_broker_password_is_not_in_its_command_line(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    home = Home(tmp_path / "home")
    home.create()
    assert build_embedded_broker_url(home).startswith("unix://")
    monkeypatch.setenv("DMS_BROKER_LISTEN", "0.0.0.0:7001")
    url = build_embedded_broker_url(home)
    password = home.get_or_create_secret("broker")
    assert url == f"unix://:{password}@{home.get_socket_path('redis.sock')}"
    command = build_broker_command("redis-server", home, 1 << 20)
    assert password not in " ".join(command)
    assert command[command.index("--port") + 1] == "0"
    assert Path(command[1]).read_text() == f"requirepass {password}\n"
    assert stat.S_IMODE(Path(command[1]).stat().st_mode) == 0o600
    monkeypatch.setenv("DMS_BROKER_LISTEN", "7001")
    with pytest.raises(ValueError, match="ADDRESS:PORT"):
        build_embedded_broker_url(home)


def test_libpq_options_are_taken_from_the_database_url(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    # A home with a key adds its name, and an earlier test may have given the session's home a key.
    monkeypatch.setattr("dmsweb.settings.DMS_HOME", Home(tmp_path / "home"))
    silent = {
        "connect_timeout",
        "tcp_user_timeout",
        "keepalives_idle",
        "keepalives_interval",
        "keepalives_count",
    }
    monkeypatch.setenv(
        "DATABASE_URL", f"{DATABASE}?sslmode=verify-full&sslrootcert=/etc/db.pem&connect_timeout=3"
    )
    options = _build_databases()["default"]["OPTIONS"]
    assert (options["sslmode"], options["sslrootcert"]) == ("verify-full", "/etc/db.pem")
    assert options["connect_timeout"] == "3"
    assert set(options) == {"sslmode", "sslrootcert", *silent}
    monkeypatch.setenv("DATABASE_URL", DATABASE)
    assert set(_build_databases()["default"]["OPTIONS"]) == silent


@pytest.mark.parametrize(
    ("query", "pinned_query"),
    [
        ("", "?sslmode=verify-ca&sslrootcert={pin}"),
        ("?sslmode=require&options=-c%20a", "?sslmode=verify-ca&options=-c%20a&sslrootcert={pin}"),
        ("?sslmode=verify-full", "?sslmode=verify-full&sslrootcert={pin}"),
        ("?sslmode=disable", "?sslmode=disable"),
        ("?sslrootcert=/etc/db.pem", "?sslrootcert=/etc/db.pem"),
    ],
)
def test_database_pin_applies_unless_the_url_decides_itself(
    tmp_path: Path, query: str, pinned_query: str
) -> None:
    (home := Home(tmp_path)).create()
    address = "postgresql://dms:pw@[fd00::1]:5432,[fd00::2]:5432/dms"
    assert pins.pin_database_url(home, address + query) == address + query
    pins.replace_pins(home, {"database": "certificate"})
    pinned = pins.pin_database_url(home, address + query)
    assert pinned == address + pinned_query.format(pin=pins.get_pin_path(home, "database"))
    assert pins.pin_database_url(home, pinned) == pinned


def test_only_an_invitation_replaces_a_pin(tmp_path: Path) -> None:
    (home := Home(tmp_path)).create()
    assert pins.add_missing_pins(home, {"broker": "first"})
    assert not pins.add_missing_pins(home, {"broker": "second"})
    assert pins.get_pin_path(home, "broker").read_text() == "first"
    assert pins.pin_broker_url(home, REDIS).startswith("rediss://:pw@10.0.0.5:6379/0?ssl_pin=")
    pins.replace_pins(home, {"database": "of a site with an external Redis"})
    assert pins.pin_broker_url(home, REDIS) == REDIS
