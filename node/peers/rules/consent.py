"""The question of consent to connections through home routers, in the words of the terminal and of the pages."""

from collections.abc import Sequence
from typing import Final, NamedTuple

GET_CONNECTION: Final = "/dms/site/connection/get"
SET_CONNECTION: Final = "/dms/site/connection/set"

QUESTION: Final = "How may pooled sites connect to this one?"
ROUTER_NOTE: Final = (
    "With the first two choices, the site may ask your router to forward one UDP port. "
    "Your dashboard is not exposed: an invited computer reaches only its own account."
)
COMPUTER_QUESTION: Final = "How may this computer connect to sites in other homes?"
COMPUTER_NOTE: Final = "With the first two choices, it may ask your router to forward one UDP port."
MODE_TITLES: Final = {"anywhere": "From anywhere", "direct": "Directly only", "off": "Off"}


class ConsentChoice(NamedTuple):
    """An answer to the question, with what it means."""

    mode: str
    title: str
    description: str


def describe_mode(mode: str, relay_urls: Sequence[str]) -> str:
    """Return what a mode means for a site whose owner has named these relays."""
    if mode == "direct":
        return "No third party takes part. Works in one network, in a VPN, over IPv6, or if a router forwards a port."
    if mode != "anywhere":
        return "Sites connect only at their HTTPS or libp2p addresses, which home routers usually block."
    if relay_urls:
        return f"Uses your own relays ({', '.join(relay_urls)}), and no public service."
    return (
        "Uses the public relays and the address service of a third party, n0, the maker of iroh. "
        "They see IP addresses and encrypted traffic, are meant for hobby use, and are rate-limited."
    )


def list_consent_choices(relay_urls: Sequence[str]) -> list[ConsentChoice]:
    """Return the answers, the default first."""
    return [
        ConsentChoice(mode, title, describe_mode(mode, relay_urls)) for mode, title in MODE_TITLES.items()
    ]
