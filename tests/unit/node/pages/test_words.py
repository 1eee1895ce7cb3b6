"""Words for people."""

from node.pages.rules.formats import format_count


def test_count_is_formatted_with_singular_or_plural_noun() -> None:
    assert [format_count(number, "node") for number in (0, 1, 2)] == ["0 nodes", "1 node", "2 nodes"]
