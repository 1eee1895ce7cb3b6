"""The adapter for facts that earlier releases store or send only as a sentence.

The wording here is a data format: stored rows and other sites depend on it, so it must not change. New facts get a
field or a code instead.
"""

from __future__ import annotations
