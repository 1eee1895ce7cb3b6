"""The terminal of `run --tty` hides secrets, wherever its output is cut."""

import random
from types import SimpleNamespace

import pytest

from deployments.secrets.rules.masking import SecretMasks, build_secret_placeholders
from workers.exec.terminals import MaskedTerminal

MASKS = SecretMasks(tuple(build_secret_placeholders(b"hf_hf_token", b"seed")))


def read_outputs(chunks: list[bytes]) -> list[bytes]:
    outputs = (("stdout", chunk) for chunk in chunks)
    terminal = MaskedTerminal(SimpleNamespace(handle="", read=lambda: next(outputs, None)), MASKS)  # type: ignore[arg-type]
    return [text for _, text in iter(terminal.read, None)]


@pytest.mark.parametrize("cut", range(1, 16))
def test_secret_in_two_chunks_is_masked(cut: int) -> None:
    text = b"is hf_hf_token.\n"
    early = text[3:cut] if cut < 7 else b""
    assert b"".join(read_outputs([text[:cut], text[cut:]])) == b"is " + early + b"***.\n"


def test_typed_keys_are_echoed_at_once() -> None:
    assert read_outputs([b"h", b"f", b" ", b"h"]) == [b"h", b"f", b" ", b"h"]


def test_text_without_a_secret_is_unchanged() -> None:
    chance = random.Random(1)
    for _ in range(500):
        chunks = [chance.choice([b"h", b"f", b"_", b"hf_", b"tok", b" "]) for _ in range(12)]
        assert b"".join(read_outputs(chunks)) == b"".join(chunks)
