"""A task that prints stored files and keeps them as its results."""

from pathlib import Path

from tests.support.live.operations import IMAGE
from tests.support.services import wait_for
from tests.support.site import Site

WAIT_S = 180
TASK = """version: V1
allocations:
  job:
    type: task
    executor: docker
    resources: {{cpu: {{cores: 0.1}}, ram: {{size: 0.1}}, disk: {{size: 0.1}}}}
    results: [/tmp/out]
    execution:
      type: docker
      image: {image}
      cmd: [sh, -c, "mkdir /tmp/out; cat {read} | tee /tmp/out/copy"]
      files: [{files}]
nodes:
  here:
    allocations: [job]
"""


def run_printing_task(site: Site, folder: Path, name: str, read: str, files: str = "") -> str:
    """Run a task that prints files and keeps them as its results; return its log."""
    (file := folder / f"{name}.yaml").write_text(TASK.format(image=IMAGE, read=read, files=files))
    site.cli("deploy", "-f", str(file), "--name", name, "--wait", timeout_s=WAIT_S)
    wait_for(lambda: site.json("show", name)["status"] == "Completed", timeout_s=WAIT_S, what=name, every_s=1)
    return site.cli("logs", name).stdout
