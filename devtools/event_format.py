"""Copies TensorBoard's definitions of its event format into the site's code.

uv run --no-project --with tensorboard python devtools/event_format.py

TensorBoard (Apache 2.0) is no dependency, because it needs gRPC and NumPy.
"""

from importlib import import_module
from pathlib import Path

from google.protobuf.descriptor import FileDescriptor
from google.protobuf.descriptor_pb2 import FileDescriptorSet

TARGET = Path(__file__).parents[1] / "deployments/metrics/rules/event.binpb"


def add_with_imports(definitions: FileDescriptorSet, file: FileDescriptor) -> None:
    """Add the definitions of a file after those that it imports."""
    if all(added.name != file.name for added in definitions.file):
        for imported in file.dependencies:
            add_with_imports(definitions, imported)
        definitions.file.add().ParseFromString(file.serialized_pb)


if __name__ == "__main__":
    definitions = FileDescriptorSet()
    add_with_imports(definitions, import_module("tensorboard.compat.proto.event_pb2").DESCRIPTOR)
    TARGET.write_bytes(definitions.SerializeToString())
