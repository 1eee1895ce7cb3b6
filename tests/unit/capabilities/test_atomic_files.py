"""A file is replaced whole or not at all."""

import stat

import pytest

from capabilities.rules.atomic_files import PRIVATE, create_private_file, open_replacement, write_atomically


def test_readers_see_the_old_content_until_the_new_one_is_complete(tmp_path):
    path = tmp_path / "key"
    write_atomically(path, "old", is_durable=True)
    with open_replacement(path, mode=PRIVATE) as file:
        file.write(b"new")
        file.flush()
        assert path.read_text() == "old"
        (temporary,) = set(tmp_path.iterdir()) - {path}
        assert stat.S_IMODE(temporary.stat().st_mode) == PRIVATE
    assert {file.name: file.read_text() for file in tmp_path.iterdir()} == {"key": "new"}


def test_interrupted_write_leaves_only_the_old_file(tmp_path):
    path = tmp_path / "key"
    write_atomically(path, b"old")
    with pytest.raises(KeyboardInterrupt), open_replacement(path) as file:
        file.write(b"half")
        raise KeyboardInterrupt
    assert {file.name: file.read_text() for file in tmp_path.iterdir()} == {"key": "old"}


def test_creating_a_private_file_keeps_an_existing_one(tmp_path):
    path = tmp_path / "key"
    assert create_private_file(path, "first")
    assert not create_private_file(path, "second")
    assert stat.S_IMODE(path.stat().st_mode) == PRIVATE
    assert {file.name: file.read_text() for file in tmp_path.iterdir()} == {"key": "first"}
