"""The kit of a new host, in a home that has secrets already."""

import pytest

from capabilities.key.rules import keystore
from capabilities.key.rules.did import encode_did_key
from capabilities.key.rules.keys import PrivateKey
from dmsweb.home import Home
from dmsweb.launch.control import has_hosted_site
from dmsweb.launch.hosts import membership
from dmsweb.launch.hosts.kit import FILES, HostKit, delete_host_kit, unpack_host_kit
from dmsweb.launch.processes.table import write_json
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
    assert not has_hosted_site(home)
    home.get_or_create_secret("cli-token")
    assert has_hosted_site(home)


def join_as_host(home: Home, site_key: PrivateKey) -> str:
    """Unpack a kit with all files; return the peer id of the home's node."""
    files = dict.fromkeys(FILES, "secret of the site")
    kit = HostKit(
        key=site_key.marshal().hex(), files=files, settings={}, bind="", port=8765, broker_port=6379
    )
    unpack_host_kit(home, kit, SharedAddresses("postgresql://127.0.0.1/dms", ""))
    return membership.read(home).peer_id


def list_stored_peer_ids(home: Home) -> list[str]:
    paths = (*home.path("key").iterdir(), *home.path("secrets").glob("node-key*"))
    keys = (keystore.unseal_key(keystore.read_keystore(path), home.get_passphrase()) for path in paths)
    return [key.public.peer_id() for key in keys]


def test_leaving_host_deletes_every_copy_of_the_site_key_and_keeps_its_own(tmp_path):
    (home := Home(tmp_path)).create()
    site_key = PrivateKey.generate()
    join_as_host(home, site_key)
    own_peer_id = join_as_host(home, site_key)  # leaves a backup of the same key
    delete_host_kit(home, encode_did_key(site_key.public))
    assert list_stored_peer_ids(home) == [own_peer_id]
    assert [
        path for path in tmp_path.rglob("*") if path.is_file() and "of the site" in path.read_text()
    ] == []
    assert join_as_host(home, site_key) == own_peer_id


def test_first_host_leaves_without_any_key_and_returns_as_the_same_node(tmp_path):
    (home := Home(tmp_path)).create()
    site_key = keystore.load_or_create_key(
        home.path("key", "dms.json"), home.get_passphrase(), keystore.RANDOM_N
    )
    write_json(home.path("run", "last.json"), {"peer_id": site_key.public.peer_id()})
    for _ in range(2):
        delete_host_kit(home, encode_did_key(site_key.public))
        assert list_stored_peer_ids(home) == []
        assert join_as_host(home, site_key) == site_key.public.peer_id()
