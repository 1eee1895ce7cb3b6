"""A chain drawn link by link: each altered field shows at its link, and only an intact chain holds."""

from dataclasses import replace

import pytest

from capabilities.rules.times import ns_to_datetime
from capabilities.token.rules.inspection import inspect_token_chain
from capabilities.token.rules.tokens import TokenError, TokenList, issue_revocation, verify_token
from tests.support.token_chains import DIDS, KEYS, LATER, NOW, SECOND, make_chain, make_token


def test_valid_chain_has_no_errors_at_any_link() -> None:
    found = inspect_token_chain(make_chain(), NOW)
    assert [link.position for link in found] == list(range(len(found)))
    assert all(link.document()["holds"] for link in found)
    assert found[-1].token.chain is None
    document = found[0].document()
    assert (document["issuer"], document["subject"]) == (DIDS["bob"], DIDS["actor"])
    assert document["expires_at"].endswith("+00:00")


@pytest.mark.parametrize("field", ["capabilities", "expires_ns", "subject", "depth", "nonce"])
def test_altered_field_is_reported_at_its_chain_link(field: str) -> None:
    leaf = make_chain()
    parent = leaf.chain
    assert parent is not None
    other: object = {
        "capabilities": ("/",),
        "expires_ns": LATER + 5 * SECOND,
        "subject": DIDS["eve"],
        "depth": 7,
        "nonce": b"123456789012",
    }[field]
    altered = replace(leaf, chain=replace(parent, **{field: other}))  # type: ignore[arg-type]
    found = inspect_token_chain(altered, NOW)
    assert any("signature" in fault for fault in found[1].faults)
    with pytest.raises(TokenError):
        verify_token(altered, now_ns=NOW)


def test_inspection_reports_every_error() -> None:
    parent = make_token("node", "org", "/dms/node", depth=1, expires_ns=NOW - SECOND)
    child = make_token("eve", "bob", "/dms", chain=parent)
    found = inspect_token_chain(child, NOW, {parent.key})
    assert len(found[0].faults) == 1
    assert "expires after" in found[0].faults[0]
    assert [fault.split()[1] for fault in found[1].faults] == ["expired", "is"]


def test_revocation_is_valid_without_a_chain() -> None:
    gone = make_token("org", "bob", "/dms", expires_ns=NOW - SECOND)
    (found,) = inspect_token_chain(issue_revocation(KEYS["org"], gone), NOW, {gone.key})
    assert not found.faults


def test_every_uint64_expiry_converts_to_datetime() -> None:
    assert (ns_to_datetime(0).year, ns_to_datetime(2**64 - 1).year) == (1970, 2554)


def test_single_token_and_token_list_are_both_parsed() -> None:
    leaf = make_chain()
    assert TokenList.from_token_or_list(leaf.document()).tokens == (leaf,)
    assert TokenList.from_token_or_list(TokenList((leaf, leaf)).document()).tokens == (leaf, leaf)
    assert TokenList.from_token_or_list({}).tokens == ()
    with pytest.raises(TokenError):
        TokenList.from_token_or_list({"ucan": {}})
    assert TokenList.from_token_or_list({"tok": None}).tokens == ()
