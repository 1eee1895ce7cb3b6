"""Find the volumes that a provider stores."""

from pathlib import Path

from tests.support.testbed import BedSite


def list_volume_folders(site: BedSite, name: str) -> list[Path]:
    """Return the folders of the volumes of this name, which a provider ends with the key of their person."""
    return [*site.home.glob(f"work/volumes/*/{name}"), *site.home.glob(f"work/volumes/*/{name}.*")]
