"""The command line recognises a site that does not know a field of its request."""

from __future__ import annotations

from types import SimpleNamespace

import pytest

from capabilities.rules.refusal import Refusal
from dmsweb.client.errors import SiteRefusal
from dmsweb.client.files.file_operation import RemoteFileOperation
from node.actors.rules.message import Empty
from node.actors.rules.parsing import parse_request

pytestmark = pytest.mark.slow


def call_earlier_site(path, payload):
    try:
        parse_request(Empty, payload, path)
    except Refusal as refusal:
        raise SiteRefusal(refusal.to_problem(), refusal.status) from None


def test_cp_names_the_earlier_release_as_the_cause():
    with pytest.raises(Refusal, match="earlier release, which cannot copy files"):
        RemoteFileOperation.for_allocation(SimpleNamespace(call=call_earlier_site), "shop", "get", "/out")
