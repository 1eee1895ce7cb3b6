"""GPUs in their short form, and the CUDA that an image declares."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from deployments.ensemble.parse import parse_ensemble
from deployments.ensemble.text.shorthand import ShorthandError, format_gpus, parse_gpus
from deployments.pages.editor import convert_to_ensemble_text
from deployments.rules.cuda import find_declared_cuda

ENSEMBLE = """version: V1
allocations:
  main:
    type: task
    executor: docker
    execution: {type: docker, image: train}
    resources:
      cpu: {cores: 1}
      ram: {size: 1}
      disk: {size: 1}
      gpus: %s
nodes: {here: {allocations: [main]}}
"""
PARTS = st.sampled_from(["2", "0", "24GB", "8 gib", "A100", "4090", "amd"]) | st.text(max_size=8)


@pytest.mark.parametrize(
    ("text", "gpus"),
    [
        ("0", []),
        ("2", [{}, {}]),
        ("24gb+", [{"min_memory": 24 * 10**9}]),
        ("4090:2", [{"model": "4090"}] * 2),
        ("nvidia:A100:40GiB..", [{"vendor": "NVIDIA", "model": "A100", "min_memory": 40 << 30}]),
    ],
)
def test_gpu_shorthand_is_expanded_in_an_ensemble(text, gpus):
    assert (
        parse_ensemble(ENSEMBLE % text).require_ensemble().allocations["main"].resources.document()["gpus"]
        == gpus
    )


@pytest.mark.django_db
def test_gpu_shorthand_is_expanded_in_a_compose_file():
    ensemble = parse_ensemble(
        convert_to_ensemble_text('services: {main: {image: train, x-dms: {gpus: "A100:2"}}}')
    ).require_ensemble()
    assert [gpu.model for gpu in ensemble.allocations["main"].resources.gpus] == ["A100"] * 2


@pytest.mark.parametrize(
    "text", ["all", "true", "-1", "1.5", "65", "2:3", "A100,H100", "8GB..16GB", "A100::2"]
)
def test_bad_short_form_is_refused_with_its_line(text):
    (error,) = parse_ensemble(ENSEMBLE % text).errors
    assert (error.path, error.line) == ("allocations.main.resources.gpus", 11)


@given(st.lists(PARTS, max_size=4).map(":".join))
def test_any_text_is_refused_or_survives_formatting(text):
    try:
        gpus = parse_gpus(text)
    except ShorthandError as error:
        assert "write" in str(error) or "ask for" in str(error)
    else:
        assert parse_gpus(format_gpus(gpus)) == gpus


@pytest.mark.parametrize(
    ("image", "variables", "version"),
    [
        ("nvidia/cuda:13.0.1-base", [], (13, 0)),
        ("vllm/vllm-openai:v0.32.0-cu129", [], (12, 9)),
        ("jupyter/pytorch-notebook:cuda12-latest", [], (12, 0)),
        ("train:py3.12_cuda130", [], (13, 0)),
        ("mine", ["PATH=/bin", "NVIDIA_REQUIRE_CUDA=cuda>=12.6 brand=tesla"], (12, 6)),
        ("cuda13.example/barracuda:14.1", [], None),
    ],
)
def test_cuda_version_is_read_from_the_image(image, variables, version):
    assert find_declared_cuda(image, [], variables) == version
