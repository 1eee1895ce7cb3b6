"""Words for people."""

from node.pages.rules.formats import format_count


def test_a_noun_agrees_with_its_number() -> None:
    assert [format_count(number, "node") for number in (0, 1, 2)] == ["0 nodes", "1 node", "2 nodes"]
