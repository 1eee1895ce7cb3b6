"""The complete group `cap`: importing this module adds all its verbs."""

from dmsweb.cli.permissions import cap_ask, cap_give
from dmsweb.cli.permissions.cap import cap

__all__ = ["cap", "cap_ask", "cap_give"]
