"""The helper that keeps a search for a short word from matching random text."""

import pytest

from tests.support.random_words import strip_random_words


@pytest.mark.parametrize(
    ("word", "text"),
    [
        ("USD", f'<input name="csrfmiddlewaretoken" value="{"x" * 30}USD{"y" * 31}">'),
        ("USD", '<a href="?site=did%3Akey%3Az6MkpCGZtTjv6kxBSUt5nbzffiwUSD7GLTZajAe2XEvSD3ZS">'),
        ("bob", "/api/v1/machines/12D3KooWL9TN6R7kyaeXGJGEwJAgVBuHgQPSUbob2SUUW58XHsMd/"),
        ("DNS", "PublicKey = xTIBA5rboUvn/DNS+odjb6e697QjLERt1NAB4mZqp8D="),
        ("20000", "/nodes/9b2744ca-a8e6-40d0-8d82-74520000809b/"),
        ("9.00", '<time datetime="2027-01-04T22:24:49.001558+00:00">'),
    ],
)
def test_a_word_inside_random_text_is_not_found(word, text):
    assert word in text
    assert word not in strip_random_words(text)


def test_names_amounts_ports_and_paths_are_kept():
    text = '<a href="/people/bob/" title="10.00000000 USD">of-alice:20000</a> at 22:24:49\nDNS = 10.0.0.1'
    assert strip_random_words(text) == text
