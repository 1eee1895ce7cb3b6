"""The programs that train, compute and track experiments."""

from tests.support.apps.image import Image, make_compile_line
from tests.support.apps.installed import TORCH, TORCH_PYTHON, Conda, PyPI

UNUSED_OF_TORCH = ("torch/include", "torch/test")
PYTORCH = Image(
    official="pytorch/pytorch:2.11.0-cuda12.8-cudnn9-runtime",
    contents=(
        TORCH_PYTHON,
        PyPI((TORCH, "numpy"), UNUSED_OF_TORCH),
    ),
    layout='WORKDIR /workspace\nCMD ["bash"]\n',
)

MLFLOW = Image(
    official="ghcr.io/mlflow/mlflow:v3.18.0",
    contents=(PyPI(("mlflow==3.18.0",), ("*/tests", "*/*/tests")),),
    layout=f"""ENV MLFLOW_DISABLE_TELEMETRY=true MLFLOW_MODEL_CATALOG_URI=""
{make_compile_line("mlflow.cli", "mlflow.server", "mlflow.store.tracking.sqlalchemy_store")}
CMD ["python3"]
""",
)

DASK = Image(
    official="ghcr.io/dask/dask:2026.7.1",
    contents=(PyPI(("dask[distributed,diagnostics]==2026.7.1",), ("*/tests",)), Conda(("tini",))),
    layout=f"""{make_compile_line("distributed.cli.dask_worker", "distributed.dashboard.scheduler")}
ENTRYPOINT ["tini", "-g", "--"]
""",
)
