"""The defaults and notes of an offer on a PC that its owner also uses."""

from typing import Final

from capabilities.rules.product import DMS
from node.machines.rules.hardware import HardwareFacts
from node.machines.rules.resources import Resources
from node.profile.rules.preferences import INTERRUPTIBLE, KEEP_AWAKE, Preferences, is_interruptible

KEEP_AWAKE_EFFECT: Final = (
    "On mains power, the machine then does not suspend while work runs, not even when you ask it to. "
    '"Take my machine back" lets it suspend at once.'
)
WSL_GAME_NOTE: Final = (
    'under WSL2, a game is not noticed while a guest runs: choose "Take my machine back" before you play'
)
AUTOSTART_NOTE: Final = f"to keep lending after a reboot, run once: {DMS} site autostart"


def is_interruptible_by_default(facts: HardwareFacts, preferences: Preferences) -> bool:
    """Say whether a first offer with GPUs is interruptible unless its owner objects."""
    return facts.has_screen and INTERRUPTIBLE not in preferences


def can_keep_awake(facts: HardwareFacts) -> bool:
    """Say whether a desktop may suspend the machine, and logind can prevent that. Windows ignores logind."""
    return facts.has_screen and not facts.is_wsl


def should_ask_to_keep_awake(facts: HardwareFacts, preferences: Preferences) -> bool:
    """Say whether the owner has yet to decide if work keeps the machine awake."""
    return can_keep_awake(facts) and KEEP_AWAKE not in preferences


def list_desktop_notes(facts: HardwareFacts, preferences: Preferences, offered: Resources) -> list[str]:
    """Return what the offer means for somebody who uses the machine."""
    notes = []
    if offered.gpus and is_interruptible(preferences):
        notes.append(
            "interruptible: guests leave a GPU when you need it; "
            f"{DMS} machines onboard --not-interruptible lets them stay"
        )
    elif offered.gpus and facts.has_screen:
        notes.append(
            f"guests stay on a GPU while you play; {DMS} machines onboard --interruptible makes them leave"
        )
    if offered.gpus and facts.is_wsl:
        notes.append(WSL_GAME_NOTE)
    if preferences.get("keep_awake"):
        notes.append('the machine stays awake while work runs; "Take my machine back" lets it suspend')
    return notes
