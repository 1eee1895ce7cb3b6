"""The addresses that the node chooses in a deployment's network."""

from __future__ import annotations

from workers.executors.docker.names.book import LATEST, Book, Entry, Page

LATER = 1e6


def page() -> Page:
    return Page("id", "10.0.0.128/25")


def taken(found: Page, holder: str, *used: Entry, now: float = 0, key: str = "web") -> Entry:
    entry = found.take(holder, key, {one.address for one in used}, now)
    assert entry is not None
    return entry


def test_an_instance_keeps_its_address_and_leaves_it_to_the_one_that_follows_its_end():
    found = page()
    first = taken(found, "one").address
    assert taken(found, "db", key="db").address != first
    assert taken(found, "one").address == taken(found, "two").address == first


def test_an_instance_beside_another_gets_a_new_address_without_the_names():
    found = page()
    first = taken(found, "one")
    second = taken(found, "two", first)
    assert (second.address != first.address, second.named_at) == (True, None)
    assert taken(found, "three").address == first.address  # the second never served


def test_an_attempt_does_not_get_the_address_of_one_that_still_runs():
    found = page()
    first = taken(found, "one")
    assert taken(found, "one", first).address != first.address


def test_the_engine_chooses_when_the_node_has_no_address():
    assert Page("id").take("one", "web", (), 0) is None
    small = Page("id", "10.0.0.4/30")
    assert [small.take(name, name, (), 0) is None for name in "abc"] == [False, False, True]


def test_a_name_keeps_its_latest_addresses_and_the_one_from_the_start_of_a_neighbour():
    found = page()
    entries = [taken(found, "0", now=0)]
    for number in range(1, 60):
        entries.append(taken(found, str(number), entries[-1], now=number))
        entries[-1].named_at = number
    found.prune({"59"}, [("web", 59), ("nginx", 5.5)], LATER)
    assert found.entries == [*entries[5:7], *entries[-LATEST:]]
    found.prune({"59"}, [("web", 59)], LATER)
    assert found.entries == entries[-1:]


def test_the_next_worker_finds_the_addresses_and_a_damaged_file_counts_as_none(tmp_path):
    with Book(tmp_path / "book", tmp_path / "lock").changing("shop") as changed:
        changed.range = page().range
        taken(changed, "one")
    book = Book(tmp_path / "book", tmp_path / "lock")
    assert book.read("shop") == changed
    (tmp_path / "book" / "shop").write_text("{")
    assert book.read("shop") == Page()
