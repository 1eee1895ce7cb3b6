"""Addresses of channels, and the pauses between tries."""

import random

import pytest

from capabilities.rules.refusal import Refusal
from node.notices.rules import (
    NOTICE_KIND_INFO,
    Kind,
    compute_delivery_backoff_s,
    parse_channel_address,
    validate_scheme_list,
)


@pytest.mark.parametrize(
    ("text", "said"),
    [
        ("example.org/hook", "does not begin with a scheme"),
        ("https:///hook", "no valid host"),
        ("https://example.org:99999/", "no valid host"),
        ("https://[::1/", "no valid host"),
        ("https://bücher.example/", "beyond ASCII"),
        ("slack://a/b/c json://elsewhere", "a space"),
        ("json://elsewhere", "does not allow json://"),
        ("slack://a/b/c?template=/a/file", "option 1"),
        ("slack://a/b/c?format=text;TEMPLATE=/a/file", "option 2"),
        ("slack://a/b/c/#room?%74emplate=/a/file", "option 1"),
        (f"https://example.org/{'a' * 2000}", "2020 characters"),
    ],
    ids=lambda value: value[:40],
)
def test_invalid_channel_address_is_refused_with_a_reason(text, said):
    with pytest.raises(Refusal, match=said):
        parse_channel_address(text, ["slack"])


def test_an_administrator_may_use_every_scheme_and_option():
    assert parse_channel_address("Slack://a/b/c?template=/a/file", None).shown == "slack://"


def test_address_parser_never_crashes_or_reveals_the_token():
    chance = random.Random(38)
    parts = [*"/:@?#&;[]%.= \nü", "host", "80", "::1", "://", "format"]
    accepted = 0
    for _ in range(3000):
        noise = ["".join(chance.choices(parts, k=chance.randrange(4))) for _ in range(2)]
        text = f"{chance.choice(['https', 'slack', 'json'])}://{noise[0]}host/hidden{noise[1]}"
        try:
            shown = repr(parse_channel_address(text, ["slack"]))
            accepted += 1
        except Refusal as refusal:
            shown = refusal.detail_with_hint
        assert "hidden" not in shown, text
    assert accepted > 300


def test_scheme_list_is_normalized():
    assert validate_scheme_list("Slack://,tgram  slack") == "slack, tgram"
    for wrong in ("https", "a/b"):
        with pytest.raises(Refusal):
            validate_scheme_list(wrong)


def test_retry_delay_doubles_up_to_an_hour():
    assert [compute_delivery_backoff_s(tries) for tries in (1, 2, 3, 11, 10_000)] == [5, 10, 20, 3600, 3600]
    assert (compute_delivery_backoff_s(1, 60), compute_delivery_backoff_s(1, float("inf"))) == (60, 3600)


def test_every_notice_kind_has_a_description():
    assert set(NOTICE_KIND_INFO) == set(Kind)
