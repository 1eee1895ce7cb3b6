"""What newer engines change in their API."""

import pytest

from workers.docker.engine import API_TESTED, choose_api_version
from workers.images.engine_requests import parse_engine_event


@pytest.mark.parametrize("old", ["", '"error": "no such host", '])
def test_engine_error_is_parsed_with_and_without_the_legacy_field(old):
    assert (
        parse_engine_event(f'{{{old}"errorDetail": {{"message": "no such host"}}}}')["error"]
        == "no such host"
    )


@pytest.mark.parametrize(
    ("newest", "oldest", "spoken"),
    [("1.41", "1.12", "1.41"), ("1.53", "1.44", API_TESTED), ("1.100", "1.99", "1.99")],
)
def test_api_version_is_capped_at_the_tested_one_unless_the_engine_requires_more(newest, oldest, spoken):
    assert choose_api_version(newest, oldest) == spoken
