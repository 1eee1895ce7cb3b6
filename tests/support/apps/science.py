"""The program that trains models."""

from tests.support.apps.image import Image
from tests.support.apps.installed import TORCH, TORCH_PYTHON, PyPI

UNUSED_OF_TORCH = ("torch/include", "torch/test")
PYTORCH = Image(
    official="pytorch/pytorch:2.11.0-cuda12.8-cudnn9-runtime",
    contents=(
        TORCH_PYTHON,
        PyPI((TORCH, "numpy"), UNUSED_OF_TORCH),
    ),
    layout='WORKDIR /workspace\nCMD ["bash"]\n',
)
