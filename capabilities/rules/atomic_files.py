"""Replaces a file so that readers see either its old or its new content. The launcher uses this, too."""

import os
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import IO, Final

PRIVATE: Final = 0o600
# Like `open`, this leaves the permissions to the umask.
DEFAULT_MODE: Final = 0o666


@contextmanager
def open_replacement(path: Path, *, mode: int = DEFAULT_MODE) -> Iterator[IO[bytes]]:
    """Yield a new file. It replaces `path` if the block succeeds, and is removed otherwise."""
    temporary = path.with_name(f".{os.urandom(8).hex()}.new")
    file = open(temporary, "x+b", opener=partial(os.open, mode=mode))  # noqa: SIM115 - closed below
    try:
        with file:
            yield file
        temporary.replace(path)
    except BaseException:
        temporary.unlink(missing_ok=True)
        raise


def write_atomically(
    path: Path, content: str | bytes, *, mode: int = DEFAULT_MODE, is_durable: bool = False
) -> None:
    """Replace the file's content. With `is_durable`, not even a power cut leaves a part of it."""
    with open_replacement(path, mode=mode) as file:
        file.write(content.encode() if isinstance(content, str) else content)
        if is_durable:
            file.flush()
            os.fsync(file.fileno())
