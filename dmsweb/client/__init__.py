"""The Python API of a site; docs/jobs/python.md is its manual.

    from dmsweb.client import Client

    job = Client().run("python:3.12", ["python", "train.py"], upload=".", results="out")
    job.wait().download("out")

Only the names in `__all__` are public. The modules of this package also do the work of the command line.
"""

from importlib import import_module
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from capabilities.rules.refusal import Refusal
    from dmsweb.client.arguments import Dependency
    from dmsweb.client.callbacks import Progress
    from dmsweb.client.client import Client, RunOptions
    from dmsweb.client.comparison import Comparison
    from dmsweb.client.errors import InvalidArgument, JobFailed, WaitTimeout
    from dmsweb.client.job import Job
    from dmsweb.client.job_array import JobArray, Task
    from dmsweb.client.job_code import FetchedCode
    from dmsweb.client.machines import GpuGroup, Machine
    from dmsweb.client.volumes.sync import SyncResult

__all__ = [
    "Client",
    "Comparison",
    "Dependency",
    "FetchedCode",
    "GpuGroup",
    "InvalidArgument",
    "Job",
    "JobArray",
    "JobFailed",
    "Machine",
    "Progress",
    "Refusal",
    "RunOptions",
    "SyncResult",
    "Task",
    "WaitTimeout",
]

# Every command imports this package, so a name is loaded only when a program asks for it.
_MODULES = {
    "Client": "dmsweb.client.client",
    "Comparison": "dmsweb.client.comparison",
    "Dependency": "dmsweb.client.arguments",
    "FetchedCode": "dmsweb.client.job_code",
    "GpuGroup": "dmsweb.client.machines",
    "InvalidArgument": "dmsweb.client.errors",
    "Job": "dmsweb.client.job",
    "JobArray": "dmsweb.client.job_array",
    "JobFailed": "dmsweb.client.errors",
    "Machine": "dmsweb.client.machines",
    "Progress": "dmsweb.client.callbacks",
    "Refusal": "dmsweb.client.errors",  # the client package has no top-level `capabilities`
    "RunOptions": "dmsweb.client.client",
    "SyncResult": "dmsweb.client.volumes.sync",
    "Task": "dmsweb.client.job_array",
    "WaitTimeout": "dmsweb.client.errors",
}

if not TYPE_CHECKING:  # a type checker would accept every misspelled name

    def __getattr__(name: str) -> object:
        if name not in _MODULES:
            raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
        return getattr(import_module(_MODULES[name]), name)


def __dir__() -> list[str]:
    return __all__
