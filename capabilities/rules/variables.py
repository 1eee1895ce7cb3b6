"""Lists of `NAME=value` entries, the form in which containers and ensembles keep their environment."""

from collections.abc import Container, Iterable


def parse_variables(entries: Iterable[str]) -> dict[str, str]:
    """Return the values by name. The last entry of a name wins, and one without `=` has an empty value."""
    return {name: value for name, _, value in (entry.partition("=") for entry in entries)}


def drop_variables(entries: Iterable[str], names: Container[str]) -> list[str]:
    """Return the entries that have none of these names, unchanged and in their order."""
    return [entry for entry in entries if entry.partition("=")[0] not in names]
