"""The connection from the command line to a site's REST API."""

from __future__ import annotations

import ssl
from collections.abc import Iterable, Iterator, Mapping
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from http.client import HTTPException, HTTPResponse
from typing import Any
from urllib.error import HTTPError
from urllib.parse import urlencode
from urllib.request import HTTPSHandler, ProxyHandler, Request, build_opener

import httpx

from capabilities.rules.product import DMS, MANAGE
from capabilities.rules.refusal import Refusal
from deployments.logs.rules import frames
from deployments.logs.rules.frames import Frame
from dmsweb.home import Home
from dmsweb.launch.processes.members import site_urls

CONNECT_TIMEOUT_S = 5.0
READ_TIMEOUT_S = 60.0
GET_ONE = f"{DMS} user token NAME creates one; run it on that site's machine"


class Answered(Refusal):
    """A refusal that came from the site; `document` is the problem document that it sent."""

    def __init__(self, document: Mapping[str, Any], status: int) -> None:
        unnamed = "timed_out" if status == httpx.codes.REQUEST_TIMEOUT else "refused"
        code = str(document.get("type", "")).rpartition(":")[2] or unnamed
        said = (document.get(name) for name in ("detail", "title", "error"))
        detail = str(next(filter(None, said), f"the site answered {status}"))
        super().__init__(code, detail, status=status, hint=str(document.get("hint", "")))
        self.document = dict(document)

    def problem(self) -> dict[str, Any]:
        """Return the site's document, with the standard members that it lacks."""
        return super().problem() | self.document


@dataclass(slots=True)
class Client:
    """An HTTP client of one site. `local` is true for the site of this home."""

    url: str
    token: str
    local: bool
    home: Home
    _http: httpx.Client | None = field(default=None, repr=False)

    @classmethod
    def to(cls, home: Home, url: str = "", token: str = "") -> Client:
        """Return the client of `url`, or of the home's own site if `url` is empty.

        Raises Refusal if there is no token or the home's site does not run.
        """
        if url:
            if not token:
                raise Refusal("no_token", f"{url} needs a token", hint="give --token TOKEN or set DMS_TOKEN")
            _check(url, token)
            return cls(url.rstrip("/"), token, False, home)
        try:
            urls = site_urls(home)
        except PermissionError as error:
            raise Refusal(
                "not_allowed",
                f"{error.filename} cannot be read: the site belongs to another user",
                hint="run this as the user who started the site, or give --url URL --token TOKEN",
            ) from None
        if not urls:
            raise site_down(home)
        if not token:
            try:
                token = home.path("secrets", "cli-token").read_text().strip()
            except FileNotFoundError:
                hint = f"create one with {MANAGE} createsuperuser, or give --token TOKEN"
                raise Refusal("no_token", "the site has no token of an administrator", hint=hint) from None
            except OSError as error:
                raise Refusal(
                    "no_token",
                    f"{home.path('secrets', 'cli-token')}: {error.strerror}",
                    hint="run this as the user who started the site, or give --token TOKEN",
                ) from None
        return cls(urls[0], token, True, home)

    @property
    def trust(self) -> ssl.SSLContext | bool:
        """The trusted certificates; for the home's own site also its self-signed one."""
        if self.local and self.url.startswith("http://"):
            # Plain HTTP needs no certificate, and loading the machine's certificates takes longer than a call.
            return ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        own = self.home.path("tls", "certificate.pem")
        if not (self.local and self.url.startswith("https://") and own.exists()):
            return True
        context = ssl.create_default_context(cafile=str(own))
        # The site may listen on any address. Only its own certificate is trusted here, so the name adds nothing.
        context.check_hostname = False
        return context

    @property
    def http(self) -> httpx.Client:
        """The HTTP connection. It uses a proxy from the environment only for other sites."""
        if self._http is None:
            self._http = httpx.Client(
                base_url=f"{self.url}/api/v1",
                headers={
                    "Authorization": f"Bearer {self.token}",
                    "Accept": "application/json, application/problem+json, text/plain",
                    "User-Agent": "dms-cli",
                    # A site behind a TLS proxy redirects plain HTTP. This call stays on the machine, so it may pass.
                    **({"X-Forwarded-Proto": "https"} if self.local else {}),
                },
                timeout=httpx.Timeout(READ_TIMEOUT_S, connect=CONNECT_TIMEOUT_S),
                trust_env=not self.local,
                verify=self.trust,
            )
        return self._http

    def call(
        self, path: str, payload: Mapping[str, Any], *, timeout_s: float | None = None
    ) -> dict[str, Any]:
        """Invoke the behavior `path` with `payload` and return its response. Raises Refusal."""
        return self.send("POST", path, json=dict(payload), timeout_s=timeout_s)

    def get(self, path: str, **params: Any) -> dict[str, Any]:
        """Return the resource at `path` below /api/v1. Raises Refusal."""
        return self.send("GET", path, params=params)

    def send_bytes(
        self,
        path: str,
        body: bytes,
        *,
        timeout_s: float = READ_TIMEOUT_S,
        content_type: str = "application/json",
    ) -> Any:
        """Post a body unchanged, by default JSON, and return the JSON of the answer, of any type. Raises Refusal."""
        headers = {"Content-Type": content_type}
        return self._answer("POST", path, content=body, headers=headers, timeout=timeout_s)

    def send(
        self, method: str, path: str, *, timeout_s: float | None = None, **options: Any
    ) -> dict[str, Any]:
        """Send one request and return the JSON object of the answer. Raises Refusal."""
        if timeout_s is not None:
            options["timeout"] = timeout_s
        document = self._answer(method, path, **options)
        if not isinstance(document, dict):
            raise _not_a_site(self.url)
        return document

    def _answer(self, method: str, path: str, **options: Any) -> Any:
        try:
            response = self.http.request(method, path, **options)
        except httpx.HTTPError as fault:
            raise self._fault(fault) from None
        if response.is_error:
            raise _answered(response)
        try:
            return response.json()
        except ValueError:
            raise _not_a_site(self.url) from None

    def carry(
        self, path: str, *, params: Mapping[str, str] | None = None, body: Iterable[bytes] = (), size: int = 0
    ) -> HTTPResponse:
        """Send a body of `size` bytes, or open a large answer. Raises Refusal.

        The standard library copies the bytes less often than httpx does, which is what counts on a fast connection.
        """
        headers = dict(self.http.headers) | {"accept-encoding": "identity"}
        if size:
            headers |= {"content-type": "application/octet-stream", "content-length": str(size)}
        trust = self.trust if isinstance(self.trust, ssl.SSLContext) else httpx.create_ssl_context()
        proxies = [ProxyHandler({})] if self.local else []
        url = f"{self.url}/api/v1{path}" + (f"?{urlencode(params)}" if params else "")
        request = Request(url, data=body if size else None, headers=headers)
        try:
            answer: HTTPResponse = build_opener(HTTPSHandler(context=trust), *proxies).open(
                request, timeout=READ_TIMEOUT_S
            )
        except HTTPError as error:
            raise _answered(httpx.Response(error.code, content=error.read())) from None
        except (OSError, HTTPException) as error:
            reason = getattr(error, "reason", error)
            kind: type[httpx.HTTPError] = httpx.ReadError
            if isinstance(reason, TimeoutError):
                kind = httpx.ReadTimeout
            elif isinstance(reason, ConnectionRefusedError):
                kind = httpx.ConnectError
            raise self._fault(kind(str(reason))) from None
        return answer

    def stream(self, path: str, **params: Any) -> Iterator[bytes]:
        """Yield the chunks of a text stream as they arrive, without a time limit. Raises Refusal."""
        with self._opened(path, params) as response:
            yield from response.iter_bytes()

    def log(self, path: str, **params: Any) -> Iterator[Frame]:
        """Yield the frames of a log: its text, and notices about it. Raises Refusal if the log breaks off early.

        A site of an earlier release sends notices as part of the text.
        """
        with self._opened(path, params | {"frames": "1"}) as response:
            if not response.headers.get("Content-Type", "").startswith(frames.CONTENT_TYPE):
                yield from ((frames.TEXT, chunk) for chunk in response.iter_bytes())
                return
            for kind, payload in frames.unpacked(response.iter_bytes()):
                if kind == frames.END:
                    return
                if kind == frames.BROKEN:
                    raise Refusal("log_broken", payload.decode(errors="replace"), status=502)
                yield kind, payload
        raise Refusal("log_broken", "the log broke off before its end", status=502, hint="try again")

    @contextmanager
    def _opened(self, path: str, params: Mapping[str, Any]) -> Iterator[httpx.Response]:
        timeout = httpx.Timeout(None, connect=CONNECT_TIMEOUT_S)
        try:
            with self.http.stream("GET", path, params=dict(params), timeout=timeout) as response:
                if response.is_error:
                    response.read()
                    raise _answered(response)
                yield response
        except httpx.RemoteProtocolError as fault:
            raise self._refused_now(path, params) or self._fault(fault) from None
        except httpx.HTTPError as fault:
            raise self._fault(fault) from None

    def _refused_now(self, path: str, params: Mapping[str, Any]) -> Refusal | None:
        """Ask again after a stream broke off: the site does that when the right ends, and cannot say why there."""
        with suppress(httpx.HTTPError), self.http.stream("GET", path, params=dict(params)) as response:
            if response.status_code in (401, 403, 404):
                response.read()
                return _answered(response)
        return None

    def _fault(self, fault: httpx.HTTPError) -> Refusal:
        if isinstance(fault, httpx.ConnectError):
            if self.local:
                return site_down(self.home)
            if "refused" in str(fault).lower():
                return Refusal(
                    "connection_refused",
                    f"{self.url} refuses the connection",
                    hint="check that the site runs there and that this is its port",
                )
            return Refusal(
                "unreachable",
                f"{self.url} cannot be reached: {fault}",
                hint="check the host name, the scheme (http or https) and the network",
            )
        if isinstance(fault, httpx.TimeoutException):
            return Refusal(
                "timed_out", f"{self.url} did not answer in time", hint=f"{DMS} status shows its state"
            )
        return Refusal("connection_lost", f"the connection to {self.url} broke: {fault}", hint="try again")


def _check(url: str, token: str) -> None:
    """Raise Refusal if `url` cannot be the address of a site or `token` cannot be a token."""
    try:
        address = httpx.URL(url)
    except httpx.InvalidURL:
        address = httpx.URL("")
    if address.scheme not in ("http", "https") or not address.host:
        raise Refusal(
            "bad_url", f"{url!r} is not the address of a site", hint="write for example http://127.0.0.1:8765"
        )
    if not (token.isascii() and token.isprintable()):
        raise Refusal("no_token", "the token contains characters that no token has", hint=GET_ONE)


def site_down(home: Home) -> Refusal:
    """Return the refusal for a verb that needs a running site."""
    return Refusal(
        "site_down",
        f"no site runs in {home.root}",
        hint=f"start it with {DMS} up, or use a site on another machine: {DMS} login URL",
        status=503,
    )


def _not_a_site(url: str) -> Refusal:
    return Refusal("not_a_site", f"{url} does not answer like a DMS site", hint="check the address of --url")


def _answered(response: httpx.Response) -> Refusal:
    try:
        document = response.json()
    except ValueError:
        document = None
    if not isinstance(document, dict):
        document = {"detail": f"the site answered {response.status_code} {response.reason_phrase}"}
    if response.status_code == httpx.codes.UNAUTHORIZED:
        document = {**document, "detail": "the site does not accept the token", "hint": GET_ONE}
    return Answered(document, response.status_code)
