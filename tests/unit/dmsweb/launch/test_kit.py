"""The kit of a new host, in a home that has secrets already."""

from __future__ import annotations

from capabilities.key.rules.keys import PrivateKey
from dmsweb.home import Home
from dmsweb.launch.hosts.kit import Kit, kit_unpack
from dmsweb.launch.shared import Shared


def test_the_secret_that_a_home_had_before_is_kept(tmp_path):
    (home := Home(tmp_path)).create()
    before, key = home.secret("site"), PrivateKey.generate().marshal().hex()
    kit = Kit(key=key, files={"secrets/site": "new"}, settings={}, bind="", port=8765, broker_port=6379)
    kit_unpack(home, kit, Shared("postgresql://127.0.0.1/dms", ""))
    assert home.secret("site") == "new"
    assert [path.read_text() for path in home.path("secrets").glob("site.before-*")] == [before]
