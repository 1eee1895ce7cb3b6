"""`up` remembers address, port and TLS, and says when it cannot use them."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from capabilities.rules.refusal import Refusal
from dmsweb import home as home_module
from dmsweb.env import PLAIN_HTTP_VARIABLES, is_tls_self_signed
from dmsweb.home import Home
from dmsweb.launch import listen_settings
from dmsweb.launch.doctor.host import check_port
from dmsweb.launch.hosts import membership
from dmsweb.launch.listen_settings import ListenOptions, ListenSettings
from dmsweb.launch.processes import table

# An address for documentation, which no machine has.
GONE = "192.0.2.77"
PLAIN_UP = ListenOptions()


@pytest.fixture
def home(tmp_path: Path) -> Home:
    home = Home(tmp_path)
    home.create()
    return home


@pytest.fixture
def running_home(home: Home) -> Iterator[Home]:
    """A home whose supervisor lock is held, and whose site listens on 127.0.0.1, port 9000, with TLS."""
    table.write_json(home.path("run", "site.json"), {"url": "https://127.0.0.1:9000", "bind": "127.0.0.1"})
    lock = table.take_lock(home)
    assert lock is not None
    with lock:
        yield home


def record_start(home: Home, settings: ListenSettings) -> None:
    table.write_json(home.path("run", "last.json"), {"port": settings.port, "bind": settings.bind})
    listen_settings.remember_settings(home, settings)


def test_new_home_listens_on_loopback_without_tls(home):
    assert listen_settings.choose_usable_settings(home, PLAIN_UP) == ListenSettings("127.0.0.1", 8765, False)


@pytest.mark.parametrize(
    ("options", "expected"),
    [
        (PLAIN_UP, ListenSettings("127.0.0.2", 9000, True)),
        (ListenOptions(bind="127.0.0.1"), ListenSettings("127.0.0.1", 9000, True)),
        (ListenOptions(port=0), ListenSettings("127.0.0.2", 0, True)),
        (ListenOptions(tls=False), ListenSettings("127.0.0.2", 9000, False)),
    ],
)
def test_each_setting_is_remembered_until_it_is_changed(home, options, expected):
    record_start(home, ListenSettings("127.0.0.2", 9000, True))
    assert listen_settings.choose_usable_settings(home, options) == expected


@pytest.mark.parametrize(("value", "expected"), [(None, None), ("self", True), ("off", False), ("", False)])
def test_only_a_set_tls_variable_changes_tls(monkeypatch, value, expected):
    monkeypatch.delenv("DMS_TLS", raising=False)
    if value is not None:
        monkeypatch.setenv("DMS_TLS", value)
    assert listen_settings.read_listen_options().tls is expected


@pytest.mark.parametrize(
    ("remembered_bind", "bind", "variables", "has_tls"),
    [
        ("127.0.0.1", "192.0.2.7", {}, True),
        ("127.0.0.1", "0.0.0.0", {}, True),
        ("127.0.0.1", "127.0.0.2", {}, False),
        ("127.0.0.1", "192.0.2.7", {"DMS_TLS": "off"}, False),
        ("127.0.0.1", "192.0.2.7", {"DMS_PUBLIC_URL": "https://dms.example.org"}, False),
        ("192.0.2.7", "192.0.2.7", {}, False),
    ],
)
def test_opening_the_site_to_other_machines_turns_tls_on(
    home, monkeypatch, remembered_bind, bind, variables, has_tls
):
    for name in ("DMS_TLS", *PLAIN_HTTP_VARIABLES):
        monkeypatch.delenv(name, raising=False)
    for name, value in variables.items():
        monkeypatch.setenv(name, value)
    record_start(home, ListenSettings(remembered_bind))
    options = listen_settings.read_listen_options(bind)
    assert listen_settings.choose_usable_settings(home, options).tls is has_tls


@pytest.mark.parametrize(
    ("variables", "has_tls"),
    [
        ({"DMS_BIND": "192.0.2.7"}, True),
        ({"DMS_BIND": "127.0.0.1"}, False),
        ({"DMS_BIND": "192.0.2.7", "DMS_TLS": "off"}, False),
        ({"DMS_BIND": "192.0.2.7", "DMS_PUBLIC_URL": "https://dms.example.org"}, False),
    ],
)
def test_opening_a_compose_site_to_other_machines_turns_tls_on(monkeypatch, variables, has_tls):
    monkeypatch.setattr("os.environ", {"DMS_IN_CONTAINER": "1", **variables})
    assert is_tls_self_signed() is has_tls


def test_invalid_tls_variable_is_refused_with_the_valid_values(monkeypatch):
    monkeypatch.setenv("DMS_TLS", "yes")
    with pytest.raises(Refusal, match="use self, or off"):
        listen_settings.read_listen_options()


def test_empty_address_is_refused_instead_of_opening_all_interfaces():
    with pytest.raises(Refusal, match="--bind is empty"):
        listen_settings.read_listen_options(bind="")


def test_remembered_address_that_is_gone_falls_back_to_loopback(home):
    record_start(home, ListenSettings(GONE, 9000, True))
    assert listen_settings.choose_usable_settings(home, PLAIN_UP) == ListenSettings("127.0.0.1", 9000, True)


def test_explicit_bind_address_is_never_replaced(home):
    assert listen_settings.choose_usable_settings(home, ListenOptions(bind=GONE)).bind == GONE


def test_one_of_several_hosts_does_not_fall_back_to_loopback(home):
    record_start(home, ListenSettings(GONE, 9000, True))
    membership.write(home, membership.Membership("peer", GONE, GONE, 9000))
    assert listen_settings.choose_usable_settings(home, PLAIN_UP).bind == GONE


def test_service_remembers_neither_address_nor_tls(home, monkeypatch):
    monkeypatch.setattr(home_module, "SERVICE", home.root)
    record_start(home, ListenSettings("127.0.0.2", 9000, True))
    assert listen_settings.choose_usable_settings(home, PLAIN_UP) == ListenSettings("127.0.0.1", 9000, False)


def test_upgraded_home_is_not_exposed_without_tls(home):
    table.write_json(home.path("run", "last.json"), {"port": 9000, "bind": "127.0.0.2"})
    assert listen_settings.choose_usable_settings(home, PLAIN_UP) == ListenSettings("127.0.0.1", 9000, False)


@pytest.mark.parametrize(
    ("options", "command"),
    [
        (ListenOptions(bind="0.0.0.0"), "DMS_TLS=self ./dms up --bind 0.0.0.0 --port 9000"),
        (ListenOptions(port=9001), "DMS_TLS=self ./dms up --bind 127.0.0.1 --port 9001"),
        (ListenOptions(port=0, tls=False), "DMS_TLS=off ./dms up --bind 127.0.0.1 --port 9000"),
    ],
)
def test_other_settings_for_a_running_site_are_refused(running_home, options, command):
    with pytest.raises(Refusal, match="runs already with other settings") as refused:
        listen_settings.confirm_running_settings(running_home, options)
    assert command in refused.value.hint


def test_lost_address_is_reported_until_loopback_is_chosen(running_home):
    record_start(running_home, ListenSettings(GONE, 9000, True))
    listen_settings.confirm_running_settings(running_home, ListenOptions(port=0))
    check = check_port(running_home)
    assert not check.ok
    assert f"{GONE} is no longer an address of this machine" in check.hint

    listen_settings.confirm_running_settings(running_home, ListenOptions("127.0.0.1", 9000, True))
    assert check_port(running_home).ok


def test_follower_host_compares_listen_options_with_its_membership(running_home):
    table.write_json(running_home.path("run", "site.json"), {"url": "https://127.0.0.3:9000", "leads": False})
    membership.write(running_home, membership.Membership("peer", "127.0.0.2", "127.0.0.2", 9000))
    listen_settings.confirm_running_settings(running_home, ListenOptions("127.0.0.2", 9000))
    with pytest.raises(Refusal, match=r"127\.0\.0\.2"):
        listen_settings.confirm_running_settings(running_home, ListenOptions(port=9001))
