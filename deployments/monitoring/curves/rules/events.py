"""Reads the scalars in a block of one of TensorBoard's event files.

A record has its length (8 bytes), a checksum of that (4), an `Event`, and a checksum of the event (4).

`event.binpb` has TensorBoard's own definitions of `Event`, which `devtools.event_format` copies from its package. As a
dependency, that package would bring gRPC and NumPy into each site.
"""

from __future__ import annotations

import re
import struct
from collections import defaultdict
from dataclasses import dataclass, field
from functools import lru_cache
from pathlib import Path
from typing import Any, Final

from google.protobuf import descriptor_pb2, message_factory
from google.protobuf.message import DecodeError
from google_crc32c import value as compute_crc

DEFINITIONS: Final = descriptor_pb2.FileDescriptorSet.FromString(
    Path(__file__).with_name("event.binpb").read_bytes()
)
# Classes that are made at run time have no static types.
MESSAGES: Final[dict[str, Any]] = message_factory.GetMessages(DEFINITIONS.file)
Event: Final = MESSAGES["tensorboard.Event"]
DATA_TYPES: Final = MESSAGES["tensorboard.TensorProto"].DESCRIPTOR.fields_by_name["dtype"].enum_type

HEADER: Final = struct.Struct("<QI")
CHECKSUM: Final = struct.Struct("<I")
POSSIBLE_HEADER: Final = re.compile(rb"(?=(?!\0{4}).{4}\0{4}.{4})", re.DOTALL)
# A longer record has a picture or a graph, and is passed over.
RECORD_MAX_BYTES: Final = 256 << 10
# For each type of tensor, the field with its values, and their format if they are packed into bytes instead.
TENSOR_FORMATS: Final = {
    DATA_TYPES.values_by_name[name].number: formats
    for name, formats in {
        "DT_FLOAT": ("float_val", "<f"),
        "DT_DOUBLE": ("double_val", "<d"),
        "DT_INT32": ("int_val", "<i"),
        "DT_INT64": ("int64_val", "<q"),
    }.items()
}
MEDIA_KINDS: Final = frozenset({"image", "histo", "audio", "images", "histograms"})


@dataclass(slots=True)
class EventBlock:
    """The steps and values of each tag in the first `length` bytes of a block. A long record may end beyond it."""

    scalars: defaultdict[str, tuple[list[int], list[float]]] = field(
        default_factory=lambda: defaultdict(lambda: ([], []))
    )
    length: int = 0
    is_inside_record: bool = False
    damaged_records: int = 0
    has_other_values: bool = False


def parse_events(data: bytes, *, is_inside_record: bool) -> EventBlock:
    """Return the scalars of the whole records in `data`. After damage, reading goes on at the next record."""
    block, event = EventBlock(is_inside_record=is_inside_record), Event()
    scalars, offset, size = block.scalars, 0, len(data)
    while (start := offset + HEADER.size) <= size:
        length = _parse_header(data[offset:start])
        if length is None:
            block.damaged_records += not block.is_inside_record
            block.is_inside_record = True
            candidate = POSSIBLE_HEADER.search(data, offset + 1)
            offset = candidate.start() if candidate else size - HEADER.size + 1
            continue
        block.is_inside_record = False
        end = start + length
        if length > RECORD_MAX_BYTES:
            block.has_other_values, offset = True, end + CHECKSUM.size
            continue
        if end + CHECKSUM.size > size:
            break
        record, offset = data[start:end], end + CHECKSUM.size
        try:
            if _compute_checksum(record) != CHECKSUM.unpack_from(data, end)[0]:
                raise DecodeError
            event.ParseFromString(record)
        except DecodeError:
            block.damaged_records += 1
            continue
        # Iterating over a slice is faster than over the field itself.
        for value in event.summary.value[:]:
            if (number := value.simple_value or _read_number(value, block)) is not None:
                steps, numbers = scalars[value.tag]
                steps.append(event.step)
                numbers.append(number)
    block.length = offset
    # Lightning logs this placeholder together with the hyperparameters.
    if "hp_metric" in scalars and set(scalars["hp_metric"][1]) == {-1}:
        del scalars["hp_metric"]
    return block


@lru_cache(maxsize=256)
def _parse_header(header: bytes) -> int | None:
    length, checksum = HEADER.unpack(header)
    return length if length < 1 << 32 and checksum == _compute_checksum(header[:8]) else None


def _compute_checksum(data: bytes) -> int:
    crc: int = compute_crc(data)
    return ((crc >> 15 | crc << 17) + 0xA282EAD8) & 0xFFFFFFFF


def _read_number(value: Any, block: EventBlock) -> float | None:
    """Return the number of a summary's value if it is a scalar. Texts and settings are no measurements."""
    kind = value.WhichOneof("value")
    if kind == "simple_value":
        return float(value.simple_value)
    plugin = value.metadata.plugin_data.plugin_name
    if kind != "tensor" or plugin not in ("", "scalars"):
        block.has_other_values |= kind in MEDIA_KINDS or plugin in MEDIA_KINDS
        return None
    tensor = value.tensor
    if formats := TENSOR_FORMATS.get(tensor.dtype):
        field_name, packing = formats
        if len(content := tensor.tensor_content) == struct.calcsize(packing):
            return float(struct.unpack(packing, content)[0])
        if len(numbers := getattr(tensor, field_name)) == 1:
            return float(numbers[0])
    block.has_other_values = True
    return None
