"""The kit of a new host, in a home that has secrets already."""

import pytest

from capabilities.key.rules.keys import PrivateKey
from dmsweb.home import Home
from dmsweb.launch.control import has_site
from dmsweb.launch.hosts.kit import HostKit, unpack_host_kit
from dmsweb.launch.site_addresses import SharedAddresses


def test_unpacking_a_kit_backs_up_the_previous_secret(tmp_path):
    (home := Home(tmp_path)).create()
    before, key = home.get_or_create_secret("site"), PrivateKey.generate().marshal().hex()
    kit = HostKit(key=key, files={"secrets/site": "new"}, settings={}, bind="", port=8765, broker_port=6379)
    unpack_host_kit(home, kit, SharedAddresses("postgresql://127.0.0.1/dms", ""))
    assert home.get_or_create_secret("site") == "new"
    assert [path.read_text() for path in home.path("secrets").glob("site.before-*")] == [before]


def test_unpacking_a_kit_backs_up_the_previous_site_key(tmp_path):
    (home := Home(tmp_path)).create()
    keys = []
    for _ in range(2):
        kit = HostKit(
            key=PrivateKey.generate().marshal().hex(),
            files={},
            settings={},
            bind="",
            port=8765,
            broker_port=6379,
        )
        unpack_host_kit(home, kit, SharedAddresses("postgresql://127.0.0.1/dms", ""))
        keys.append(home.path("key", "dms.json").read_text())
    assert [path.read_text() for path in home.path("key").glob("dms.json.before-*")] == keys[:1]


def test_a_kit_that_cannot_be_unpacked_leaves_the_former_key_in_its_place(tmp_path):
    (home := Home(tmp_path)).create()
    key, site = PrivateKey.generate().marshal().hex(), SharedAddresses("postgresql://127.0.0.1/dms", "")
    kit = HostKit(key=key, files={}, settings={}, bind="", port=8765, broker_port=6379)
    unpack_host_kit(home, kit, site)
    before = home.path("key", "dms.json").read_text()
    with pytest.raises(ValueError, match="hexadecimal"):
        unpack_host_kit(home, kit | {"key": "no key"}, site)
    assert home.path("key", "dms.json").read_text() == before


def test_unstarted_postgresql_site_is_detected_in_its_home(tmp_path):
    (home := Home(tmp_path)).create()
    assert not has_site(home)
    home.get_or_create_secret("cli-token")
    assert has_site(home)
