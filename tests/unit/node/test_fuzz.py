"""Some thousand hostile inputs with a fixed seed; `./dms bench fuzz` draws for a minute."""

import pytest

from bench.fuzz import Fuzzer

pytestmark = pytest.mark.ci


def test_mutated_messages_are_parsed_or_refused_without_crashing() -> None:
    outcome = Fuzzer(20_261_126).run(inputs=6_000)
    assert outcome.crashes == []
    assert outcome.inputs == 6_000
    # Most is refused, and some of what was changed did not matter.
    assert 0 < outcome.accepted < 3_000
