"""The kinds of files that another site stores on a lent machine, as the command line and the page name them."""

from typing import Final

from node.machines.rules.quantities import format_byte_size

# The keys are fields of the message `SiteDisk`.
DISK_LABELS: Final = {
    "ResultsBytes": "results",
    "LogsBytes": "logs",
    "UploadsBytes": "uploads",
    "DatasetsBytes": "datasets",
    "VolumesBytes": "volumes",
    "ImagesBytes": "images",
    "CachesBytes": "caches",
    "KeptContainersBytes": "kept containers",
}


def describe_cleared_caches(cleared_bytes: int, in_use_bytes: int) -> str:
    """Return what a request to clear the caches of guests has achieved."""
    text = f"cleared {format_byte_size(cleared_bytes)} of caches" if cleared_bytes else "cleared no cache"
    return f"{text}; running jobs still use {format_byte_size(in_use_bytes)}" if in_use_bytes else text
