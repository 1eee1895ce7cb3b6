"""The web process remembers the names of the site for a moment."""

from unittest.mock import Mock

import pytest

from dmsweb.addresses.domains import CachedValue


@pytest.mark.django_db(transaction=True)
async def test_unexpected_error_is_not_cached() -> None:
    names = CachedValue(Mock(side_effect=[OSError("too many open files"), "shop"]), "", kept_s=60)
    with pytest.raises(OSError, match="too many"):
        await names.get_fresh()
    assert await names.get_fresh() == "shop"
