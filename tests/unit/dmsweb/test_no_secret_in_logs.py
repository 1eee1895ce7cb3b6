"""No log line holds what lets somebody in: links, tickets, tokens, passwords. Mail that goes nowhere leaves none."""

import json
import logging
import os
import re
import subprocess
import sys
from collections.abc import Iterable, Iterator
from pathlib import Path

import pytest
from django.core import mail
from django.test import Client
from django.urls import URLPattern, URLResolver, get_resolver

from capabilities.audit.rules import SECRET
from capabilities.rules.refusal import Refusal
from dmsweb.accounts.services import create_login_link
from dmsweb.cli.launch.up import describe_first_login
from dmsweb.setup.steps import validate_broker_url
from dmsweb.sockets import urls as routing
from node.logger.rules.lines import SECRET_PATHS, JsonLines, TextLines, redact_credentials
from tests.support.site import ROOT

ROWS = pytest.mark.django_db(databases=["default", "nonces"])
# The first characters of an API token, and the hash of a capability token: by them people tell one from others.
NAMES_ONLY = ("/account/tokens/", "/api/v1/tokens/")


def routes(patterns: Iterable[URLPattern | URLResolver], before: str = "") -> Iterator[str]:
    for one in patterns:
        route = before + str(one.pattern)
        if isinstance(one, URLResolver):
            yield from routes(one.url_patterns, route)
        else:
            yield route


def test_every_url_with_a_secret_is_on_the_redaction_list() -> None:
    found = set()
    for route in [*routes(get_resolver().url_patterns), *routes(routing.websocket_urlpatterns)]:
        names = re.findall(r"<(?:\w+:)?(\w+)>", route)
        if any(SECRET.search(name) or name in {"key", "ticket"} for name in names):
            found.add("/" + re.split(r"[(<]", route.replace("^", ""))[0])
    assert found - set(NAMES_ONLY) == set(SECRET_PATHS)
    proxy = re.search(r"~\^/\((.+)\)/ 0;", (ROOT / "deploy" / "nginx.conf").read_text())
    assert proxy is not None
    assert {f"/{path}/" for path in proxy[1].split("|")} == set(SECRET_PATHS)


@pytest.mark.parametrize(
    "text",
    [
        "Forbidden (CSRF token missing.): /login/link/S3cr3t-S3cr3t",
        '127.0.0.1:5 - "GET /account/password/reset/key/1-S3cr3t-S3cr3t/?next=/ HTTP/1.1" 429',
        '127.0.0.1:5 - "WebSocket /ws/exec/S3cr3t-S3cr3t/" 403',
        "Gone: /invited/S3cr3t-S3cr3t/",
        "GET /account/oidc/oidc/login/callback/?code=S3cr3t-S3cr3t&state=x",
        "cannot reach rediss://user:S3cr3t-S3cr3t@10.0.0.5:6379/0",
        "cannot reach redis://:S3cr3t-S3cr3t@10.0.0.5",
        "> authorization: Bearer S3cr3t-S3cr3t",
        "> Cookie: dms_session_8765=S3cr3t-S3cr3t; other=1",
        "return_value=(b'HTTP/1.1', 200, b'OK', [(b'Set-Cookie', b'a=S3cr3t-S3cr3t')])",
        "Obtained token {'access_token': 'S3cr3t-S3cr3t', 'expires_in': 3600}",
        'sent {"password": "S3cr3t-S3cr3t"}',
    ],
)
def test_secret_is_redacted_from_log_lines(text: str) -> None:
    record = logging.LogRecord("uvicorn.error", logging.INFO, __file__, 1, "%s", (text,), None)
    record.about = text
    try:
        raise ValueError(text)
    except ValueError as error:
        record.exc_info = (ValueError, error, error.__traceback__)
    for line in (JsonLines().format(record), TextLines().format(record)):
        assert "S3cr3t" not in line
        assert "(hidden)" in line


@pytest.mark.parametrize(
    "text",
    [
        "the token has expired: ask for a new one",
        "GET /deployments/?page=2&q=code",
        "http://127.0.0.1:8765/ answers, mailto:bob@example.org too",
        "image 127.0.0.1:5000/lab/tool@sha256:abc is pulled",
        "http://127.0.0.1:8765/ensembles/a@b answers",
    ],
)
def test_text_without_secrets_is_not_redacted(text: str) -> None:
    assert redact_credentials(text) == text


def test_very_long_log_line_is_formatted() -> None:
    for text in ("a." * 20_000, "a://b:" * 6_000, "'token':" * 4_000, "cookie:" * 5_000, "&code=" * 6_000):
        record = logging.LogRecord("x", logging.INFO, __file__, 1, text, (), None)
        assert json.loads(JsonLines().format(record))["message"]


@ROWS
def test_password_reset_without_a_mail_server_logs_no_link(people, settings, caplog, capfd) -> None:
    settings.MAILERS = {"default": {"BACKEND": "dmsweb.accounts.mail.SiteMail"}}
    people.bob.email = "bob@example.org"
    people.bob.save()
    page = Client().post("/account/password/reset/", {"email": "bob@example.org"}, follow=True)
    assert b"This site sends no e-mail" in page.content
    assert b"Ask an administrator for a login link" in page.content
    said = caplog.text + "".join(capfd.readouterr())
    assert "DMS_EMAIL_HOST is not set" in said
    assert "/reset/" not in said
    assert not mail.outbox


@ROWS
def test_page_does_not_claim_to_send_confirmation_without_a_mail_server(people, settings) -> None:
    settings.MAILERS = {"default": {"BACKEND": "dmsweb.accounts.mail.SiteMail"}}
    client = Client()
    client.post(create_login_link(people.bob))
    client.post("/account/email/", {"email": "bob@example.org", "action_add": ""})
    page = client.post("/account/email/", {"email": "bob@example.org", "action_send": ""}, follow=True)
    assert b"This site sends no e-mail" in page.content
    assert b"email sent to" not in page.content


def test_invalid_broker_url_is_not_echoed_in_the_error(tmp_path: Path) -> None:
    with pytest.raises(Refusal) as caught:
        validate_broker_url("redis://:S3cr3t/more@10.0.0.5:6379", lambda text: None)
    assert "S3cr3t" not in str(caught.value.to_problem())
    assert "%2F" in caught.value.hint
    environment = os.environ | {
        "DMS_HOME": str(tmp_path),
        "DATABASE_URL": "postgresql://dms:S3cr3t/more@10.0.0.5/dms",
    }
    done = subprocess.run(
        [sys.executable, "-c", "import dmsweb.settings"], env=environment, capture_output=True, text=True
    )
    assert "S3cr3t" not in done.stderr
    assert "%2F" in done.stderr


def test_the_first_password_is_not_written_to_the_journal(monkeypatch: pytest.MonkeyPatch) -> None:
    admin = {"name": "admin", "password": "S3cr3t"}
    output = os.fstat(1)
    monkeypatch.setenv("JOURNAL_STREAM", f"{output.st_dev}:{output.st_ino}")
    told = "\n".join(describe_first_login(admin))
    assert "S3cr3t" not in told and "./dms people login-link" in told
    monkeypatch.setenv("JOURNAL_STREAM", "1:2")  # of the shell that this one was started from
    assert "S3cr3t" in "\n".join(describe_first_login(admin))
