"""Reads the list `log_history` of the Hugging Face Trainer's `trainer_state.json`, block by block."""

import json
import re
from dataclasses import dataclass
from typing import Final, Literal

from deployments.metrics.rules.records import Record, flatten_object

HISTORY_START: Final = re.compile(r'"log_history"\s*:\s*\[')
SEPARATOR: Final = re.compile(r"[\s,]*")
ENTRY_MAX_BYTES: Final = 256 << 10
DECODER: Final = json.JSONDecoder(parse_int=float)


@dataclass(slots=True)
class HistoryParser:
    """Parses one file in its order. `place` says where it has got to, relative to the list."""

    place: Literal["before", "inside", "after", "damaged"] = "before"

    def parse_block(self, data: bytes) -> tuple[list[Record], int]:
        """Return the whole entries, and how many bytes need not be read again."""
        # With this error handler, any text encodes to the bytes that it came from.
        text, offset = data.decode(errors="surrogateescape"), 0
        records: list[Record] = []
        if self.place == "before":
            if (start := HISTORY_START.search(text)) is None:
                return [], max(0, len(data) - ENTRY_MAX_BYTES)
            self.place, offset = "inside", start.end()
        while self.place == "inside" and (separator := SEPARATOR.match(text, offset)):
            offset = separator.end()
            if text.startswith("]", offset):
                self.place = "after"
                break
            try:
                entry, end = DECODER.raw_decode(text, offset)
            except ValueError, RecursionError:
                if len(text) - offset <= ENTRY_MAX_BYTES // 4:  # the rest of it is still to come
                    return records, len(text[:offset].encode(errors="surrogateescape"))
                entry, end = None, offset
            if isinstance(entry, dict):
                records.append(dict(flatten_object(entry)))
            else:
                self.place = "damaged"
            offset = end
        return records, len(data)
