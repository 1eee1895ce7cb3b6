"""The test-bed repairs the networks of an engine that was killed while it removed one."""

from dmsweb.testbed.engine import repair_network_store

# The members that matter, in the order in which Docker 20.10 stores them.
NETWORK = b'{"addrSpace":"","inDelete":%s,"ipamV4Config":"[{}]",%s"name":"lab","scope":"local"}'
ADDRESSES = b'"ipamV4Info":"[{}]",'


def test_only_a_half_removed_network_loses_its_addresses_and_no_offset_changes() -> None:
    intact = b"\0".join(
        [NETWORK % (b"false", ADDRESSES), NETWORK % (b"true", ADDRESSES), NETWORK % (b"false", b"")]
    )
    store = intact + b"\0" + NETWORK % (b"true", b"")
    repaired = repair_network_store(store)
    assert (repaired[: len(intact)], len(repaired)) == (intact, len(store))
    assert b"ipamV4Config" not in repaired[len(intact) :]
