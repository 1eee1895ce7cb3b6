"""The rows in which the site's libp2p host tells the other processes what it sees."""

from typing import TypedDict


class ConnectedPeer(TypedDict):
    """A connected peer. `mesh` has the topics whose messages this host sends to it directly."""

    addresses: list[str]
    rtt_ms: float | None
    connected_s: float
    topics: list[str]
    mesh: list[str]
    score: float


class Deed(TypedDict):
    """A kind of deed that counts for the score of a peer."""

    deed: str
    count: float
    worth: float
    why: str


class ScoreRow(TypedDict, total=False):
    """The score of a peer in gossip, with its reasons."""

    Score: float
    Standing: str
    Meaning: str
    Reasons: list[Deed]
    BannedFor: float
    BanReason: str


class DhtRow(TypedDict):
    """A peer in the routing table of the DHT. `Id` and `LastUsefulAt` are the names in the original."""

    id: str
    addresses: list[str]
    Id: str
    LastUsefulAt: str


class HostState(TypedDict):
    """Whether the host runs, and where it listens."""

    state: str
    detail: str
    addresses: list[str]
