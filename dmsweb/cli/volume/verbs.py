"""The group `volumes`. Each of these modules adds its verbs to it."""

from dmsweb.cli.files.volume_backups import volume
from dmsweb.cli.volume import dataset, fill, sync

__all__ = ["dataset", "fill", "sync", "volume"]
