"""Looks up an address in the operator's GeoIP database (MMDB): continent, country, city and coordinates.

The product includes no database, because the free ones require an attribution or an account, and are outdated within
weeks.
"""

from __future__ import annotations

import os
from pathlib import Path
from typing import Any

from capabilities.rules.refusal import Refusal
from node.capability.rules.location import CONTINENT_BY_CODE, COORDINATES_KM, parse_coordinates

VARIABLE = "DMS_GEOIP_MMDB"


def database() -> Path | None:
    """Return the file that the operator has set, or None."""
    named = os.environ.get(VARIABLE, "").strip()
    return Path(named) if named else None


def place_of(path: Path, address: str) -> tuple[dict[str, str], list[float]]:
    """Return continent, country and city of an address, and its latitude and longitude to about 10 km.

    What the file does not know is empty. Refusal when the file cannot be read.
    """
    # Only sites with such a file need this library.
    import maxminddb

    try:
        with maxminddb.open_database(path) as reader:
            found = reader.get(address)
    except (OSError, ValueError, maxminddb.InvalidDatabaseError) as error:
        raise Refusal(
            "bad_geoip_database",
            f"{VARIABLE}: {path} cannot be used: {error}",
            hint="name a file in MaxMind's DB format (.mmdb) that this user may read",
            status=500,
        ) from None
    record = found if isinstance(found, dict) else {}
    place = _place(record)
    return place, _coordinates(record) if "city" in place else []


def _place(found: dict[str, Any]) -> dict[str, str]:
    """Return the place in a record, which has the members of MaxMind's files or the flat ones of other vendors."""
    continent = _text(found, "continent", "code") or _text(found, "continent_code")
    place = {
        "continent": CONTINENT_BY_CODE.get(continent.upper(), ""),
        "country": _text(found, "country", "iso_code") or _text(found, "country_code"),
        "city": _text(found, "city", "names", "en") or _text(found, "city"),
    }
    return {name: value for name, value in place.items() if value}


def _coordinates(found: dict[str, Any]) -> list[float]:
    """Return the coordinates in a record, unless they are too inexact.

    The record must name a city. Without one, the coordinates are the middle of a country.
    """
    where = found["location"] if isinstance(found.get("location"), dict) else found
    try:
        if float(where.get("accuracy_radius", 0)) >= COORDINATES_KM:
            return []
        # Round them, because other sites will see them.
        return [round(degrees, 1) for degrees in parse_coordinates((where["latitude"], where["longitude"]))]
    except (KeyError, TypeError, ValueError):
        return []


def _text(found: Any, *path: str) -> str:
    for name in path:
        found = found.get(name) if isinstance(found, dict) else None
    return found[:100] if isinstance(found, str) else ""
