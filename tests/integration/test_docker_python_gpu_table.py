"""Each card, driver and kind of dependency file gets a build of PyTorch with code for the card, or a refusal.

The real installer and the real uv run against a local index. Its wheels are empty, but have the versions, the
dependencies and the generations of cards of PyTorch's releases.
"""

import json
import subprocess
from collections import defaultdict
from dataclasses import dataclass, replace
from itertools import product
from pathlib import Path

import pytest

from deployments.ensemble.workload.python import PythonEnvironment
from deployments.rules.cuda import derive_cards, explain_unusable_gpus
from deployments.scripts.frameworks import Cards
from deployments.scripts.locked_frameworks import (
    find_locked_frameworks,
    find_pinned_frameworks,
)
from deployments.scripts.pins import Pins
from node.machines.rules.gpus import Gpu, GpuTraits, parse_version
from tests.integration.docker_rig import Rig
from tests.integration.python_machine import Machine, start_machine
from tests.support.examples import is_soak
from tests.support.folders import write_files
from tests.support.python_jobs import publish_wheel
from tests.support.require import require
from tests.support.rotation import choose_cases, rotate
from workers.executors.base import Cause, ExecutorError
from workers.executors.order import Mount
from workers.scripts import rules

# Each release with PyPI's build first, and then those of PyTorch's own indexes.
RELEASES = {
    "2.5.1": "cu124 cu118 cu121 rocm6.2",
    "2.6.0": "cu124 cu118 cu126 rocm6.2.4",
    "2.7.1": "cu126 cu118 cu128 rocm6.3",
    "2.8.0": "cu128 cu126 cu129 rocm6.4",
    "2.9.1": "cu128 cu126 cu130 rocm6.4",
    "2.10.0": "cu128 cu126 cu130 rocm7.1",
    "2.11.0": "cu130 cu126 cu128 rocm7.2",
    "2.12.0": "cu130 cu126 cu132 rocm7.2",
    "2.13.0": "cu130 cu126 cu132 rocm7.2",
    "2.14.1": "cu130 cu126 cu132 rocm7.2",
    "2.16.0": "cu132",
}
CAPABILITIES = {
    "GTX 1080": 6.1,
    "V100": 7.0,
    "RTX 2080": 7.5,
    "RTX 3070": 8.6,
    "RTX 4090": 8.9,
    "RTX 5070": 12.0,
}
DRIVERS = {535: "12.2", 550: "12.4", 570: "12.8", 580: "13.0", 590: "13.1"}
GPUS = [
    *(
        Gpu(
            vendor="NVIDIA",
            model=card,
            traits=GpuTraits(driver=str(driver), cuda=cuda, compute_capability=str(number)),
        )
        for (card, number), (driver, cuda) in product(CAPABILITIES.items(), DRIVERS.items())
        # The RTX 50 came with driver 570, and 580 is the last for the cards before the RTX 20.
        if not (number > 9 and driver < 570) and not (number < 7.5 and driver > 580)
    ),
    Gpu(vendor="AMD", model="RX 7900 XTX"),
]
PROBE = "import json, torch.version as v; print(json.dumps([v.release, v.tag]))"
PROJECT = '[project]\nname = "lab"\nversion = "1"\nrequires-python = ">=3.11"\ndependencies = ["{}"]\n'
POETRY = '[tool.poetry]\npackage-mode = false\n[tool.poetry.dependencies]\ntorch = "*"\n'
SCRIPT = '# /// script\n# dependencies = ["torch"]\n# ///\n'
OWN_INDEX = """[tool.uv]
sources.torch = { index = "own" }
index = [{ name = "own", url = "http://index:8000/whl/cu126", explicit = true }]
"""


@dataclass(frozen=True)
class Project:
    """Its first file has the dependencies. `release` and `tag` are what it fixes, once the command `lock` has run."""

    files: dict[str, str]
    release: str = ""
    tag: str = ""
    lock: str = ""
    additions: tuple[str, ...] = ()


PROJECTS = {
    "requirements.txt": Project({"requirements.txt": "torch"}),
    "requirements.txt, newest": Project({"requirements.txt": "torch==2.16.0"}, "2.16.0"),
    "requirements.txt, old": Project({"requirements.txt": "torch==2.5.1"}, "2.5.1"),
    "pyproject.toml": Project({"pyproject.toml": PROJECT.format("torch")}),
    "pyproject.toml, own index": Project(
        {"pyproject.toml": PROJECT.format("torch") + OWN_INDEX}, "2.14.1", "cu126"
    ),
    "script": Project({"train.py": SCRIPT}),
    "--with": Project({"requirements.txt": "gamma"}, additions=("torch",)),
    "poetry.lock": Project(
        {"pyproject.toml": POETRY, "poetry.lock": '[[package]]\nname = "torch"\nversion = "2.9.1"\n'}, "2.9.1"
    ),
    "uv.lock": Project(
        {"uv.lock": "", "pyproject.toml": PROJECT.format("torch")}, "2.16.0", "cu132", "uv lock"
    ),
    "uv.lock, old": Project(
        {"uv.lock": "", "pyproject.toml": PROJECT.format("torch<2.10")}, "2.9.1", "cu128", "uv lock"
    ),
    "script's lock": Project({"train.py": SCRIPT}, "2.16.0", "cu132", "uv lock --script train.py"),
    "pylock.toml": Project(
        {"pylock.toml": ""}, "2.16.0", "cu132", "echo torch | uv pip compile - -o pylock.toml"
    ),
}


def can_compute(release: str, tag: str, gpu: Gpu) -> bool:
    """Say whether a build has code for a card, and its driver can run it."""
    if gpu.vendor == "AMD" or not tag.startswith("cu"):
        return gpu.vendor == "AMD" and tag.startswith("rocm")
    if int(tag[2:4]) > parse_version(gpu.traits.cuda)[0]:
        return False
    if int(tag[2:]) <= 126:
        return CAPABILITIES[gpu.model] <= 9.0
    has_volta = tag.startswith("cu12") and release in ("2.8.0", "2.9.1", "2.10.0")
    return CAPABILITIES[gpu.model] >= (7.0 if has_volta else 7.5)


def has_build(gpu: Gpu, release: str = "", tag: str = "") -> bool:
    builds = ((version, name) for version, tags in RELEASES.items() for name in tags.split())
    return any(
        can_compute(*build, gpu) for build in builds if release in ("", build[0]) and tag in ("", build[1])
    )


def publish_torch(index: Path, release: str, tag: str, *, on_pypi: bool) -> None:
    cuda = f"{tag[2:4]}.{tag[4]}" if tag.startswith("cu") else None
    hip = tag.removeprefix("rocm") if tag.startswith("rocm") else None
    files = {
        "torch/__init__.py": "",
        "torch/version.py": f"release = {release!r}\ntag = {tag!r}\ncuda = {cuda!r}\nhip = {hip!r}\n",
    }
    folder, requires = index if on_pypi else index / "whl" / tag, []
    if cuda:
        runtime = "nvidia-cuda-runtime" + ("" if cuda >= "13" else f"-cu{cuda[:2]}")
        requires = [f"{runtime}=={cuda}.1"]
        for place in {index, folder}:
            publish_wheel(place, runtime, f"{cuda}.1")
    publish_wheel(folder, "torch", release if on_pypi else f"{release}+{tag}", files=files, requires=requires)


class GpuMachine:
    """Runs a project as if the machine had other cards. In its containers, CUDA starts while `driver` exists."""

    def __init__(self, machine: Machine, monkeypatch: pytest.MonkeyPatch) -> None:
        self.machine, self._monkeypatch = machine, monkeypatch
        self.project = machine.folder / "lab"
        self.driver = machine.folder / "driver" / "libcuda.so.1"
        self.driver.parent.mkdir()
        compiler = [require("gcc"), "-shared", "-nostdlib", "-xc", "-", "-o", self.driver]
        subprocess.run(compiler, input=b"int cuInit(unsigned flags) { return 0; }", check=True)
        self._environment = [*machine.imitate_pytorch_index(), "LD_LIBRARY_PATH=/driver"]
        self._python: dict[str, object] = {}

    def upload(self, project: Project) -> None:
        write_files(self.project, {name: text for name, text in project.files.items() if text})
        self.project.mkdir(exist_ok=True)
        if project.lock:
            self._finish(self.machine.build_request({}, "sh", "-ec", project.lock))
        self._python = {"dependencies": next(iter(project.files)), "with": list(project.additions)}

    def run(self, cards: Cards, *variables: str, pins: Pins | None = None) -> tuple[Pins, tuple[str, str]]:
        """Return the job's pins, and the release and the tag of its PyTorch."""
        self._monkeypatch.setattr(rules, "derive_cards", lambda gpus: cards)
        options = {"python": self._python, "environment": [*self._environment, *variables], "pins": pins}
        pins, output = self._finish(self.machine.build_request({}, "python", "-c", PROBE, **options))
        return pins, tuple(json.loads(output.splitlines()[-1]))

    def refuse(self, cards: Cards, *variables: str) -> ExecutorError:
        with pytest.raises(ExecutorError) as caught:
            self.run(cards, *variables)
        return caught.value

    def check_table(self, release: str, tag: str) -> None:
        """Run the job once for a group of cells that look the same to the installer, and check each of its cells."""
        groups = defaultdict[Cards, list[Gpu]](list)
        for gpu in GPUS:
            groups[derive_cards([gpu])].append(gpu)
        for cards, gpus in choose_cases(list(groups.items()), len(groups) if is_soak() else 2):
            if any(has_build(gpu, release, tag) for gpu in gpus):
                _, build = self.run(cards)
                assert [gpu for gpu in gpus if not can_compute(*build, gpu)] == [], build
                assert release in ("", build[0])
            else:
                error = self.refuse(cards)
                assert (error.cause, "from the index" in error.detail) == (Cause.GPU_UNUSABLE, True), (
                    error.detail
                )

    def _finish(self, request):
        mounts = (Mount(self.project, "/work"), Mount(self.driver.parent, "/driver"))
        return self.machine.finish(replace(request, mounts=mounts))


@pytest.fixture
def pc(rig: Rig, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> GpuMachine:
    machine = start_machine(rig, tmp_path)
    for release, tags in RELEASES.items():
        publish_torch(machine.index, release, tags.split()[0], on_pypi=True)
        for tag in (*tags.split(), "cpu"):
            publish_torch(machine.index, release, tag, on_pypi=False)
    return GpuMachine(machine, monkeypatch)


@pytest.mark.parametrize("name", rotate(list(PROJECTS), 1, others=pytest.mark.soak))
def test_each_cell_gets_a_build_for_its_card_or_a_refusal(pc: GpuMachine, name: str) -> None:
    project = PROJECTS[name]
    pc.upload(project)
    pc.check_table(project.release, project.tag)

    def read_text(file: str) -> str:
        return (pc.project / file).read_text() if (pc.project / file).exists() else ""

    # Only the installer can tell which build a project's own index has.
    if "own index" not in name:
        python = PythonEnvironment(dependencies=next(iter(project.files)), additions=project.additions)
        frameworks = find_locked_frameworks(python, read_text) or find_pinned_frameworks(python, read_text)
        bidders = [gpu for gpu in GPUS if not explain_unusable_gpus([frameworks], [gpu])]
        assert bidders == [gpu for gpu in GPUS if has_build(gpu, project.release, project.tag)]
