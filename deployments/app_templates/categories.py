"""The gallery's categories. Catalogues use dozens of words for them, many for a single app."""

from typing import Final

OTHER: Final = "other"
_ALIASES: Final = {
    "ai": "llm mcp ml machine-learning",
    "analytics": "statistics dashboards",
    "automation": "workflow workflows iot",
    "business": "finance helpdesk crm erp ecommerce",
    "communication": "messaging chat email mail social forum",
    "data and storage": "data database databases search storage backup files",
    "development": "api backend ci devtools developer-tools git",
    "media and games": "media games music photos video rss",
    "monitoring": "observability logging",
    "network and security": "network networking proxy vpn dns auth security",
    "productivity": "family health notes office writing",
    "websites": "cms blog documentation wiki",
}
_CATEGORY_BY_GROUP: Final = {
    group: category for category, aliases in _ALIASES.items() for group in (category, *aliases.split())
}


def find_category(group: str) -> str | None:
    """Return the category for the group that a template declares."""
    return _CATEGORY_BY_GROUP.get(group)
