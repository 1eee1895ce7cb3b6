"""A node that runs Python jobs, with an index in the same network."""

import subprocess
import uuid
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

import pytest

from tests.integration.docker_rig import Rig
from tests.support.folders import write_files
from tests.support.python_jobs import INDEX_SERVER, PYTHON, publish_wheel
from tests.support.services import wait_for
from workers.caches.folders import get_cache_folder
from workers.executors.base import ExecutionState, ExecutorError
from workers.executors.order import Mount

INDEX_URL = "http://index:8000"


@dataclass
class Machine:
    """A node, and an index with alpha 1.0, which needs beta, and gamma."""

    rig: Rig
    image: str
    folder: Path
    server: str = ""

    @property
    def index(self) -> Path:
        return self.folder / "index"

    @property
    def cache(self) -> Path:
        return get_cache_folder(self.rig.home, "did:key:ann", "")

    def start_index(self) -> None:
        mounts = (Mount(self.index, "/index"),)
        params = {"image": self.image}
        self.server = self.rig.start(
            "python3", "-c", INDEX_SERVER, params=params, mounts=mounts, type="service", dns_name="index"
        )
        wait_for(lambda: "ready" in self.rig.text(self.server), what="the index")

    def stop_index(self) -> None:
        self.rig.docker.remove(self.server)

    def imitate_pytorch_index(self) -> list[str]:
        """Return the variables with which uv gets PyTorch's own index from the folder `whl` of this one."""
        key = ("-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes", "-keyout", "key.pem")
        command = ["openssl", "req", "-x509", *key, "-out", "certificate.pem", "-subj", "/CN=index"]
        subprocess.run(command, cwd=self.index, check=True, capture_output=True)
        return [f"HTTPS_PROXY={INDEX_URL}", "UV_INSECURE_HOST=download.pytorch.org"]

    def count_downloads(self) -> int:
        return (self.index / "requests").read_text().count(".whl")

    def build_request(self, files, *command, python=None, environment=(), user="", **changes):
        project = write_files(self.folder / uuid.uuid4().hex, files)
        project.mkdir(exist_ok=True)
        params = {
            "image": self.image,
            "working_directory": "/work",
            "user": user,
            "environment": [f"UV_DEFAULT_INDEX={INDEX_URL}", "UV_HTTP_RETRIES=0", *environment],
            "python": {"dependencies": next(iter(files), "")} | (python or {}),
        }
        defaults = {"mounts": (Mount(project, "/work"),), "cache": self.cache, "ram_bytes": 512 << 20}
        return self.rig.request(*command, params=params, **{"cpu_centicores": 200, **defaults, **changes})

    def finish(self, request):
        """Return the pins of a job and its output."""
        started = self.rig.docker.start(request)
        ended, output = self.rig.ended(request.execution_id), self.rig.text(request.execution_id)
        assert ended.exit_code == 0, output
        return started.pins, output.strip()

    def run(self, files, code, **options):
        """Run Python code in a project whose first file has its dependencies."""
        return self.finish(self.build_request(files, "python", "-c", code, **options))

    def fail(self, files, code="", **options) -> ExecutorError:
        request = self.build_request(files, "python", "-c", code, **options)
        with pytest.raises(ExecutorError) as caught:
            self.rig.docker.start(request)
        assert self.rig.docker.inspect(request.execution_id).state is ExecutionState.GONE
        return caught.value

    @contextmanager
    def hold_install(self, request) -> Iterator:
        """Start a job, and keep it in the middle of its install during the block. Yield the future of its start."""
        (self.index / "hold").touch()
        with ThreadPoolExecutor() as pool:
            future = pool.submit(self.rig.docker.start, request)
            try:
                wait_for(lambda: list(self.cache.glob("environments/*/bin/python")), what="the install")
                yield future
            finally:
                (self.index / "hold").unlink(missing_ok=True)


def start_machine(rig: Rig, folder: Path) -> Machine:
    machine = Machine(rig, PYTHON.build(), folder)
    publish_wheel(machine.index, "alpha", "1.0", requires=["beta"], command="alpha-tool")
    publish_wheel(machine.index, "beta", "1.0")
    publish_wheel(machine.index, "gamma", "1.0")
    machine.start_index()
    return machine
