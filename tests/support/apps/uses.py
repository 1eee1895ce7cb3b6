"""What a person does with each template's program on the first day, and expects of it afterwards."""

import hashlib
import subprocess
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from typing import Any, ClassVar

import httpx
import psycopg
import pytest
from openai import OpenAI

from tests.support.apps import editors, models, science, servers
from tests.support.apps.image import Image
from tests.support.apps.installed import GGUF_FILE, MODEL
from tests.support.live.forwarding import forward_port
from tests.support.rotation import choose_cases
from tests.support.site import Site

NOTE = "from the first day"
PASSWORD = "a password for days"
QUESTION = "The capital of France is"
ANSWER_S = 300
# A browser sends these on a site with a domain for services. Some programs accept only localhost by default.
FROM_A_BROWSER = {"Host": "app.apps.example.org", "Origin": "http://app.apps.example.org"}


class Use(ABC):
    """The use of a deployment that has its template's name. `images` and `fields` are values of the form."""

    template: ClassVar[str]
    images: ClassVar[Mapping[str, Image]]
    fields: ClassVar[Mapping[str, str]] = {}
    uploads: ClassVar[Mapping[str, str]] = {}

    def __init__(self, site: Site) -> None:
        self.site = site

    def write(self) -> None:  # noqa: B027 - some programs take no data
        """Give the program something to keep."""

    @abstractmethod
    def check(self) -> None:
        """Assert that the program works, and has what it was given."""

    def run(self, *command: str, allocation: str = "main") -> str:
        return self.site.cli("exec", self.template, allocation, "--", *command, timeout_s=ANSWER_S).stdout

    @contextmanager
    def port(self, inside: int, allocation: str = "main") -> Iterator[int]:
        with forward_port(self.site, self.template, allocation, f"0:{inside}") as (port, _):
            yield port

    @contextmanager
    def http(self, inside: int, allocation: str = "main") -> Iterator[httpx.Client]:
        def succeeded(answer: httpx.Response) -> None:
            assert not answer.is_error, (answer.url, answer.read())

        with (
            self.port(inside, allocation) as port,
            httpx.Client(
                base_url=f"http://127.0.0.1:{port}",
                headers=FROM_A_BROWSER,
                event_hooks={"response": [succeeded]},
                timeout=ANSWER_S,
                trust_env=False,
            ) as client,
        ):
            yield client


class Notebook(Use):
    template = "jupyterlab"
    images: ClassVar = {"image": editors.JUPYTERLAB}

    def write(self) -> None:
        with self.http(8888) as lab:
            token = {"X-XSRFToken": lab.get("/lab").cookies["_xsrf"]}
            file = {"type": "file", "format": "text", "content": NOTE}
            lab.put("/api/contents/note.txt", json=file, headers=token)

    def check(self) -> None:
        with self.http(8888) as lab:
            assert lab.get("/api/contents/note.txt").json()["content"] == NOTE
            assert lab.get("/api/contents").json()["writable"]


class Editor(Use):
    template = "vs-code"
    images: ClassVar = {"image": editors.CODE_SERVER}
    paths = ("/home/coder/project/note.txt", "/home/coder/.local/share/code-server/note.txt")

    def write(self) -> None:
        self.run("sh", "-c", 'printf "$0" | tee "$@"', NOTE, *self.paths)

    def check(self) -> None:
        with self.http(8080) as editor:
            for path in self.paths:
                assert editor.get("/vscode-remote-resource", params={"path": path}).text == NOTE
        self.run("touch", *self.paths)


class Workspace(Use):
    template = "workspace"
    images: ClassVar = {"image": editors.DEBIAN}

    def write(self) -> None:
        self.run("bash", "-c", 'printf "$0" >~/note.txt', NOTE)

    def check(self) -> None:
        assert self.run("bash", "-c", "cat ~/note.txt") == NOTE


class Database(Use):
    template = "postgresql"
    images: ClassVar = {"image": servers.POSTGRESQL}
    fields: ClassVar = {"password": "PASSWORD"}

    @contextmanager
    def connection(self) -> Iterator[psycopg.Connection]:
        with (
            self.port(5432) as port,
            psycopg.connect(host="127.0.0.1", port=port, user="postgres", password=PASSWORD) as database,
        ):
            yield database

    def write(self) -> None:
        with self.connection() as database:
            database.execute("CREATE TABLE notes AS SELECT %s::text AS note", [NOTE])

    def check(self) -> None:
        with self.connection() as database:
            assert database.execute("UPDATE notes SET note = note RETURNING note").fetchall() == [(NOTE,)]


class Objects(Use):
    template = "minio"
    images: ClassVar = {"image": servers.MINIO}
    fields: ClassVar = {"password": "PASSWORD"}

    def s3(self, path: str, *options: str) -> str:
        signed = ("--aws-sigv4", "aws:amz:us-east-1:s3", "--user", f"admin:{PASSWORD}")
        with self.port(9000) as port:
            command = ["curl", "-fsS", "--noproxy", "*", *signed, *options, f"http://127.0.0.1:{port}{path}"]
            return subprocess.check_output(command, text=True, timeout=ANSWER_S)

    def write(self) -> None:
        self.s3("/notes", "-XPUT")
        digest = hashlib.sha256(NOTE.encode()).hexdigest()
        headers = ("-H", f"x-amz-content-sha256: {digest}", "-H", "Content-Type: text/plain")
        self.s3("/notes/first", "-XPUT", *headers, "--data", NOTE)

    def check(self) -> None:
        assert self.s3("/notes/first") == NOTE
        with self.http(9001) as console:
            console.post("/api/v1/login", json={"accessKey": "admin", "secretKey": PASSWORD})


class Pages(Use):
    template = "static-site"
    images: ClassVar = {"image": servers.NGINX}
    uploads: ClassVar = {"index.html": NOTE}

    def check(self) -> None:
        with self.http(80) as pages:
            assert pages.get("/").text == NOTE


class Experiments(Use):
    template = "mlflow"
    images: ClassVar = {"image": science.MLFLOW}
    fields: ClassVar = {"web_origins": "http://*.apps.example.org"}

    def write(self) -> None:
        with self.http(5000) as server:
            run = server.post("/api/2.0/mlflow/runs/create", json={"experiment_id": "0", "run_name": NOTE})
            folder = run.json()["run"]["info"]["artifact_uri"].removeprefix("mlflow-artifacts:")
            server.put(f"/api/2.0/mlflow-artifacts/artifacts{folder}/note.txt", content=NOTE)

    def check(self) -> None:
        with self.http(5000) as server:
            runs = server.post("/ajax-api/2.0/mlflow/runs/search", json={"experiment_ids": ["0"]})
            (run,) = runs.json()["runs"]
            artifact = server.get(
                "/get-artifact", params={"run_id": run["info"]["run_id"], "path": "note.txt"}
            )
            assert (run["info"]["run_name"], artifact.text) == (NOTE, NOTE)
            listing = server.get(
                "/api/2.0/mlflow-artifacts/artifacts", headers={"Origin": "http://page.example"}
            )
            assert "access-control-allow-origin" not in listing.headers
            rebound = httpx.get(server.base_url, headers={"Host": "page.example"}, trust_env=False)
            assert rebound.status_code == httpx.codes.FORBIDDEN


class Cluster(Use):
    template = "dask"
    images: ClassVar = {"image": science.DASK}
    fields: ClassVar = {"cores": "0.5"}
    # One worker needs the result of the other.
    computation = """from distributed import Client
with Client("tcp://scheduler:8786") as client:
    client.wait_for_workers(2, timeout=240)
    first, second = client.nthreads()
    print(client.submit(sum, client.submit(list, range(101), workers=first), workers=second).result())
"""

    def check(self) -> None:
        assert self.run("python", "-c", self.computation, allocation="scheduler") == "5050\n"
        with self.http(8787, "scheduler") as dashboard:
            assert "bokeh.min.js" in dashboard.get("/status").text


class ModelServer(Use):
    """The first image puts the model into the volume, in place of a download."""

    inside: ClassVar[int]

    def check(self) -> None:
        with (
            self.port(self.inside) as port,
            OpenAI(base_url=f"http://127.0.0.1:{port}/v1", api_key="none", max_retries=0) as client,
        ):
            answer = client.completions.create(
                model=self.fields["model"], prompt=QUESTION, max_tokens=3, temperature=0
            )
        assert "Paris" in answer.choices[0].text


class LlamaCpp(ModelServer):
    template = "llama-cpp"
    images: ClassVar = {"image": models.LLAMA_CPP}
    fields: ClassVar = {"model": models.GGUF_REPOSITORY}
    inside = 8080


class Vllm(ModelServer):
    template = "vllm"
    images: ClassVar = {"image": models.VLLM}
    fields: ClassVar = {"model": MODEL, "ram": "3.5"}
    inside = 8000


class Chat(Use):
    template = "ollama"
    images: ClassVar = {"image": models.OLLAMA, "page": models.OPEN_WEBUI}
    fields: ClassVar = {"cores": "0.5"}
    # The model continues what it is told, by a few words.
    modelfile = f"FROM {GGUF_FILE}\nTEMPLATE {{{{ .Prompt }}}}\n" + "".join(
        f"PARAMETER {setting}\n"
        for setting in ("temperature 0", "num_predict 3", "num_thread 1", "num_ctx 512")
    )

    def add_model(self) -> None:
        create = 'cd /tmp && echo "$0" >Modelfile && ollama create smollm2'
        self.run("sh", "-c", create, self.modelfile, allocation="ollama")

    def write(self) -> None:
        self.add_model()
        with self.http(8080, "chat") as page:
            login = page.post("/api/v1/auths/signin", json={"email": "", "password": ""}).json()
            self.session = {"Authorization": f"Bearer {login['token']}"}
            page.post("/api/v1/chats/new", json={"chat": {"title": NOTE}}, headers=self.session)

    def check(self) -> None:
        with self.http(8080, "chat") as page:
            page.headers.update(self.session)
            assert [chat["title"] for chat in page.get("/api/v1/chats/").json()] == [NOTE]
            (model,) = page.get("/ollama/api/tags").json()["models"]
            question = {"model": model["model"], "prompt": QUESTION, "stream": False}
            assert "Paris" in page.post("/ollama/api/generate", json=question).json()["response"]


USES = (Workspace, Pages, Database, Objects, LlamaCpp, Notebook, Editor, Cluster, Experiments, Chat, Vllm)
USES_PER_RELEASE = 1


def mark_unless_in_rotation(use: type[Use], marker: pytest.MarkDecorator) -> Callable[[Any], Any]:
    """Mark a test unless this run has chosen its template, so that a release installs few programs."""
    if use in choose_cases(USES, USES_PER_RELEASE):
        return lambda test: test
    return marker
