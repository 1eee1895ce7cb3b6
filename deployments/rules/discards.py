"""The sentence with which the site and the command line ask before unchanged services lose their files."""

from collections.abc import Iterable


def describe_unchanged_services(services: Iterable[str]) -> str:
    """Return what these services would lose."""
    names = ", ".join(services)
    return f"the files that {names} wrote outside volumes would be lost, although the definition is unchanged"
