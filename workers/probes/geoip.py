"""Looks up an address in the operator's GeoIP database (MMDB): continent, country, city and coordinates.

The product includes no database, because the free ones require an attribution or an account, and are outdated within
weeks.
"""

import os
from pathlib import Path
from typing import Any

lazy import maxminddb

from capabilities.rules.refusal import Refusal
from node.profile.rules.location import CONTINENT_BY_CODE, COORDINATES_KM, parse_coordinates

VARIABLE = "DMS_GEOIP_MMDB"


def find_geoip_database() -> Path | None:
    """Return the file that the operator has set, or None."""
    configured = os.environ.get(VARIABLE, "").strip()
    return Path(configured) if configured else None


def geolocate_address(path: Path, address: str) -> tuple[dict[str, str], list[float]]:
    """Return continent, country and city of an address, and its latitude and longitude to about 10 km.

    What the file does not know is empty. Refusal when the file cannot be read.
    """
    try:
        with maxminddb.open_database(path) as reader:
            raw_record = reader.get(address)
    except (OSError, ValueError, maxminddb.InvalidDatabaseError) as error:
        raise Refusal(
            "bad_geoip_database",
            f"{VARIABLE}: {path} cannot be used: {error}",
            hint="name a file in MaxMind's DB format (.mmdb) that this user may read",
            status=500,
        ) from None
    record = raw_record if isinstance(raw_record, dict) else {}
    place = _parse_place(record)
    return place, _parse_coordinates(record) if "city" in place else []


def _parse_place(record: dict[str, Any]) -> dict[str, str]:
    """Return the place in a record, which has the members of MaxMind's files or the flat ones of other vendors."""
    continent = _get_nested_text(record, "continent", "code") or _get_nested_text(record, "continent_code")
    place = {
        "continent": CONTINENT_BY_CODE.get(continent.upper(), ""),
        "country": _get_nested_text(record, "country", "iso_code")
        or _get_nested_text(record, "country_code"),
        "city": _get_nested_text(record, "city", "names", "en") or _get_nested_text(record, "city"),
    }
    return {name: value for name, value in place.items() if value}


def _parse_coordinates(record: dict[str, Any]) -> list[float]:
    """Return the coordinates in a record, unless they are too inexact.

    The record must name a city. Without one, the coordinates are the middle of a country.
    """
    location = record["location"] if isinstance(record.get("location"), dict) else record
    try:
        if float(location.get("accuracy_radius", 0)) >= COORDINATES_KM:
            return []
        # Round them, because other sites will see them.
        return [
            round(degrees, 1) for degrees in parse_coordinates((location["latitude"], location["longitude"]))
        ]
    except KeyError, TypeError, ValueError:
        return []


def _get_nested_text(value: Any, *path: str) -> str:
    for name in path:
        value = value.get(name) if isinstance(value, dict) else None
    return value[:100] if isinstance(value, str) else ""
