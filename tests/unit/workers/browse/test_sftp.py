"""The SFTP server answers any request once, and touches nothing outside its root."""

import io
import os
import struct
import tempfile
from pathlib import Path

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from tests.support.examples import count_examples
from workers.browse.sftp import SftpServer
from workers.browse.space import Space
from workers.browse.tree import FOLDER, Tree

pytestmark = pytest.mark.ci

NAMES = [
    b"a",
    b"..",
    b"../outside",
    b"up",
    b"up/outside",
    b"up/new",
    b"/",
    b"far",
    b"a\0",
    b"hardlink@openssh.com",
    b"lsetstat@openssh.com",
    b"expand-path@openssh.com",
    b"users-groups-by-id@openssh.com",
    b"copy-data",
    b"~/up",
]
STRINGS = st.sampled_from(NAMES).map(lambda name: struct.pack(">I", len(name)) + name)
NUMBERS = st.sampled_from([0, 1, 4, 0x1B, 2**32 - 1]).map(lambda number: struct.pack(">I", number))
BODIES = st.lists(STRINGS | NUMBERS | st.binary(max_size=6), max_size=5).map(b"".join)


@settings(max_examples=count_examples(1_000), deadline=None)
@given(st.lists(st.tuples(st.integers(2, 21) | st.just(200), BODIES), max_size=8))
def test_each_request_gets_one_answer_and_stays_in_the_root(requests):
    with tempfile.TemporaryDirectory() as name:
        root, outside = Path(name, "root"), Path(name, "outside")
        root.mkdir()
        outside.write_text("secret")
        (root / "up").symlink_to("..")
        (root / "far").symlink_to(outside)
        before, answers = outside.stat(), io.BytesIO()
        packets = (
            struct.pack(">IBI", len(body) + 5, kind, n) + body for n, (kind, body) in enumerate(requests)
        )
        with Tree(os.open(root, FOLDER)) as tree:
            SftpServer(tree, "/", Space(1 << 20, "full")).serve(io.BytesIO(b"".join(packets)), answers)
        assert (outside.stat(), set(root.parent.iterdir())) == (before, {root, outside})
    numbers, rest = [], answers.getvalue()
    while rest:
        size, _, number = struct.unpack_from(">IBI", rest)
        numbers.append(number)
        rest = rest[4 + size :]
    assert numbers == list(range(len(requests)))
