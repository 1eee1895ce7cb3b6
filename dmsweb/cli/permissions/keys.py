"""The complete group `key`: importing this module adds all its verbs."""

from dmsweb.cli.permissions import key_ledger
from dmsweb.cli.permissions.key import key

__all__ = ["key", "key_ledger"]
