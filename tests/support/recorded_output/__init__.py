"""What real programs wrote to a pipe: tqdm 4.70, Keras 3, and Lightning 2.6 without and with rich."""

from pathlib import Path


def read_recorded_output(name: str) -> bytes:
    return Path(__file__).with_name(f"{name}.bin").read_bytes()
