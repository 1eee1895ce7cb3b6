"""The servers of language models."""

from __future__ import annotations

from tests.support.apps.image import Image
from tests.support.apps.installed import Conda, Gguf

LLAMA_CPP = Image(
    official="ghcr.io/ggml-org/llama.cpp:server",
    contents=(
        Conda(("llama.cpp=9222=cpu*",), without=("lib/libmkl_[!r]*", "lib/libicu*", "bin/llama-[!s]*")),
        Gguf(),
    ),
    tools=("curl",),
    layout="""WORKDIR /app
RUN ln -s /opt/conda/bin/llama-server .
# This build would hand batches of 32 tokens or more to MKL, whose 700 MB are left out.
ENV LLAMA_ARG_HOST=0.0.0.0 LLAMA_ARG_UBATCH=16 LLAMA_ARG_THREADS=1 LLAMA_OFFLINE=1
HEALTHCHECK CMD ["curl", "-f", "http://localhost:8080/health"]
ENTRYPOINT ["/app/llama-server"]
""",
)
