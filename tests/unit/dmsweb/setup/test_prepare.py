"""The first start makes keys, node, administrator and local token; every later one finds them."""

import stat
import uuid
from pathlib import Path

import pytest
from django.conf import settings

from capabilities import selectors
from capabilities.key import custody
from capabilities.key.rules import keystore
from capabilities.key.rules.did import encode_did_key
from capabilities.key.rules.keys import KeyType
from capabilities.rules.refusal import Refusal
from capabilities.services import ensure_user_identity, is_root
from dmsweb.accounts.models import User
from dmsweb.database import schema
from dmsweb.launch.service import site_data
from dmsweb.setup import hosts, upgrade
from dmsweb.setup.prepare import prepare
from node.models import Node

pytestmark = [pytest.mark.ci, pytest.mark.django_db(databases=["default", "nonces"]), pytest.mark.postgresql]


def test_prepare_creates_keys_node_and_administrator_once_with_private_permissions() -> None:
    selectors.clear_context_cache()
    first = prepare(lambda text: None)
    node = Node.objects.get()
    key = custody.node_key()
    assert key.public.type == KeyType.Ed25519
    assert uuid.UUID(str(node.pk))
    assert (first.did, first.peer_id) == (encode_did_key(key.public), key.public.peer_id())
    assert (node.identity.did, node.peer_id, node.cid) == (first.did, first.peer_id, key.public.cid())
    assert first.keys == {"dms": key.marshal().hex()}
    document = keystore.read_keystore(settings.DMS_HOME.path("key", "dms.json"))
    assert (document["id"], document["version"], document["crypto"]["kdfparams"]["n"]) == (
        "dms",
        3,
        keystore.RANDOM_N,
    )
    admin = User.objects.get(username="admin")
    assert is_root(ensure_user_identity(admin))
    assert first.admin_password
    assert admin.check_password(first.admin_password)
    for name in ("secrets/passphrase", "secrets/site", "secrets/cli-token", "key/dms.json"):
        assert stat.S_IMODE(settings.DMS_HOME.path(name).stat().st_mode) == 0o600, name
    for name in ("secrets", "key", "cap", "db", "run"):
        assert stat.S_IMODE(settings.DMS_HOME.path(name).stat().st_mode) == 0o700, name

    again = prepare(lambda text: None)
    assert again.admin_password is None
    assert again.keys == first.keys
    assert (Node.objects.count(), User.objects.count()) == (1, 1)


def test_prepare_changes_nothing_on_a_former_first_host(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    selectors.clear_context_cache()
    prepare(lambda text: None)
    Node.objects.update(release="of the leader")
    for module in (site_data, upgrade, hosts):  # the source is last, or a lazy import would keep the fake
        monkeypatch.setattr(module, "has_several_hosts", lambda: True)
    prepare(lambda text: None)
    assert Node.objects.get().release == "of the leader"
    monkeypatch.setattr(schema, "is_schema_current", lambda: False)
    monkeypatch.setattr(schema, "has_pending_migrations", lambda: True)
    with pytest.raises(Refusal, match="only the leader"):
        prepare(lambda text: None)
    with pytest.raises(Refusal, match="several hosts"):
        site_data._save(str(tmp_path / "copy"))
