"""A site that only orchestrates, and a site that provides."""

from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import pytest

from tests.support.engine import connect_to_engine
from tests.support.live.operations import onboard_when_free
from tests.support.site import Site, running_site


@pytest.fixture(scope="module")
def sites() -> Iterator[tuple[Site, Site]]:
    """One that orchestrates and has nothing to offer, and one that provides."""
    connect_to_engine().close()
    with ExitStack() as stack:
        made = [stack.enter_context(running_site(start=False, migrated=True)) for _ in range(2)]
        with ThreadPoolExecutor(2) as pool:
            list(pool.map(lambda site: site.up(), made))
        asking, providing = made
        onboard_when_free(providing)
        link = asking.json("invite", "--can", "/dms/deployment", "--want", "/dms/deployment")["Link"]
        providing.cli("join", link, "--yes")
        yield asking, providing
