"""Objects that several answers of the site have in common."""

from typing import NotRequired, TypedDict

# Servers of other protocols have no web address. They would log a request in HTTP as an error, or as an attack.
NEVER_HTTP = frozenset((22, 25, 53, 443, 1433, 1883, 3306, 5432, 5672, 6379, 8443, 9092, 9042, 11211, 27017))


class GivenPort(TypedDict):
    """A public port of an allocation. Without an `address` it listens on all.

    `closed`: it listens on loopback, because the machine's owner has not allowed public ports to other sites.
    """

    public: int
    private: int
    protocol: str
    address: NotRequired[str]
    closed: NotRequired[bool]


class Reason(TypedDict, total=False):
    """A failed check of a machine. `passing` is "yes" if waiting can help.

    `oversize` is "this_machine" or "all_machines" if the demand exceeds the hardware. `shortage_cause` says who or what
    holds the missing capacity.
    """

    peer: str
    subject: str
    check: str
    path: str
    message: str
    needed: str
    available: str
    hint: str
    passing: str
    oversize: str
    oversize_advice: str
    shortage_cause: str


class Doubt(TypedDict):
    """An error or a warning about an ensemble. `line` and `column` count from 1, and are 0 without a text."""

    path: str
    line: int
    column: int
    message: str
    hint: str
    file: NotRequired[str]


class PublicPort(TypedDict):
    """A port that people open without a login."""

    allocation: str
    port: int
    access: str
    web_name: str
    domain: str
    link_ends_at: str | None
    words: str


class NamedVolume(TypedDict):
    """A volume that an ensemble mounts by name. `similar` is an existing name that is close to a new one."""

    name: str
    exists: bool
    similar: str
    note: NotRequired[str]


# The path of the warnings about tight rights. They have no line, because the placement causes them and not the text.
RIGHTS_PATH = "rights"
