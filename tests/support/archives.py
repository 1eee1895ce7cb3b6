"""Tar archives as a hostile workload would write them."""

import io
import re
import tarfile

KINDS = {":c": tarfile.CHRTYPE, ":b": tarfile.BLKTYPE, ":p": tarfile.FIFOTYPE}
TIME = 1_600_000_000


def make_archive(*entries: str, mode: int = 0o6755) -> io.BytesIO:
    """Return an archive of `folder/`, `file=content`, `link>target`, `name+first name`, `device:c` and `pipe:p`."""
    made = io.BytesIO()
    with tarfile.open(fileobj=made, mode="w") as tar:
        for text in entries:
            name, sign, rest = [*re.split(r"([=>+:])", text, maxsplit=1), "", ""][:3]
            entry = tarfile.TarInfo(name)
            entry.mode, entry.mtime = mode, TIME
            if name.endswith("/"):
                entry.type = tarfile.DIRTYPE
            elif sign in (">", "+"):
                entry.type, entry.linkname = tarfile.SYMTYPE if sign == ">" else tarfile.LNKTYPE, rest
            elif sign == ":":
                entry.type = KINDS[sign + rest]
            else:
                entry.size = len(rest)
            tar.addfile(entry, io.BytesIO(rest.encode()))
    made.seek(0)
    return made
