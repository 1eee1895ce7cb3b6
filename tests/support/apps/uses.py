"""What a person does with a template's program on the first day, and expects of it afterwards."""

import hashlib
import subprocess
from abc import ABC, abstractmethod
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from typing import ClassVar

import httpx
import psycopg

from tests.support.apps import editors, servers
from tests.support.apps.image import Image
from tests.support.live.forwarding import forward_port
from tests.support.site import Site

NOTE = "from the first day"
SECRET_NAME = "TEMPLATE_PASSWORD"
PASSWORD = "a password for days"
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
    fields: ClassVar = {"password": SECRET_NAME}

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
    fields: ClassVar = {"password": SECRET_NAME}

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


# A release runs the first, and a soak all.
USES = (Database, Workspace, Pages, Objects, Notebook)
