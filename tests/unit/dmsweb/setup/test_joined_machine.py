"""What a machine that becomes a node of a site is called."""

import pytest

from capabilities.key.rules.did import encode_did_key
from capabilities.key.rules.keys import PrivateKey
from capabilities.rules.refusal import Refusal
from dmsweb.setup.worker_node import _get_or_create_node
from tests.support.web.remote_rows import create_known_site, create_remote_node

pytestmark = pytest.mark.django_db


def test_node_name_used_by_another_site_is_refused(monkeypatch: pytest.MonkeyPatch) -> None:
    create_remote_node(create_known_site(), "lab")
    key = PrivateKey.generate()
    with pytest.raises(Refusal, match="the name lab is taken by a node of another site") as refused:
        _get_or_create_node(key, "lab", encode_did_key(key.public))
    assert refused.value.code == "name_taken"
    # What nobody chose gives way.
    monkeypatch.setattr("socket.gethostname", lambda: "lab")
    joined = _get_or_create_node(key, "", encode_did_key(key.public))
    assert (joined.name, joined.hostname) == (f"lab-{joined.peer_id[-8:]}", "lab")
