"""The routes that a web process serves to a registered computer at the iroh endpoint."""

import json
import re
from dataclasses import dataclass, field
from urllib.parse import urlencode

import pytest
from allauth.mfa.recovery_codes.internal.auth import RecoveryCodes
from allauth.mfa.totp.internal.auth import TOTP, generate_totp_secret
from allauth.usersessions.models import UserSession
from django.db.backends.utils import CursorWrapper
from django.test import Client
from django.urls import ResolverMatch, URLResolver, get_resolver

from dmsweb.accounts.computer.middleware import (
    LIBRARY_VIEWS,
    requires_account,
)
from dmsweb.accounts.services import create_login_link, set_user_active
from dmsweb.accounts.token.services import create_api_token, list_valid_api_tokens
from dmsweb.sockets.tunnels import INVOKE_PATH
from node.actors.rules.envelope import Envelope
from node.guests.rules import TUNNEL_HOST
from node.models import Computer
from node.peers.rules.invitations import InvitationLink
from node.peers.services.hello import HELLO
from tests.support.computers import (
    Laptop,
    Response,
    create_pool_link,
    is_websocket_accepted,
    send_through_endpoint,
)
from tests.support.node.invitations import invoke
from tests.support.node.messaging import Sender, create_local_site
from tests.support.web.socket_client import format_cookies
from tests.unit.dmsweb.access import EVERYBODY, NO_BAD_TOKEN, NOBODY, ROUTES
from workers.iroh.control import UNKNOWN_SENDER

pytestmark = [pytest.mark.ci, pytest.mark.django_db(transaction=True, databases=["default", "nonces"])]
ORIGIN = f"http://{TUNNEL_HOST}"


@pytest.fixture
def site(settings, monkeypatch):
    monkeypatch.setenv("DMS_ADVERTISE", "https://lab.example.org")
    with create_local_site() as made:
        yield made


@dataclass
class Agent:
    """Sends requests with a computer's key, and keeps the cookies."""

    laptop: Laptop
    cookies: dict[str, str] = field(default_factory=dict)

    def build_headers(self, **changes: str) -> list[tuple[bytes, bytes]]:
        cookies = "; ".join(f"{name}={value}" for name, value in self.cookies.items())
        headers = {"host": TUNNEL_HOST, "origin": ORIGIN, "cookie": cookies} | changes
        return [(name.replace("_", "-").encode(), value.encode()) for name, value in headers.items()]

    def send(self, method: str, path: str, body: bytes = b"", **headers: str) -> Response:
        response = send_through_endpoint(
            [self.laptop.sender], method, path, body, self.build_headers(**headers)
        )
        for name, value in response.headers:
            if name.lower() == b"set-cookie":
                cookie_name, _, content = value.decode().partition(";")[0].strip().partition("=")
                self.cookies[cookie_name] = content
        return response

    def submit(self, path: str, **fields: str) -> Response:
        page = self.send("GET", path).body.decode()
        fields["csrfmiddlewaretoken"] = re.search(r'name="csrfmiddlewaretoken" value="(\w+)"', page)[1]
        return self.send(
            "POST", path, urlencode(fields).encode(), content_type="application/x-www-form-urlencoded"
        )

    def log_in(self) -> Response:
        return self.submit(self.laptop.invoke("/dms/me/login")["Path"])

    def find_caller(self, **headers: str) -> str | None:
        return json.loads(self.send("GET", "/api/v1/me/", **headers).body).get("name")

    def can_open_socket(self, path: str = "/ws/live/", **headers: str) -> bool:
        return is_websocket_accepted(self.laptop.sender, path, self.build_headers(**headers))


def join_as(site, identity) -> Agent:
    laptop = Laptop()
    laptop.join(site, InvitationLink.parse(invoke(identity, "/dms/computer/invite")["Link"]))
    return Agent(laptop)


@pytest.fixture
def agent(site):
    return join_as(site, site.person)


def test_stranger_joins_and_then_uses_rest_and_websockets(site):
    agent = Agent(Laptop())
    assert agent.send("GET", "/api/v1/me/").problem_code == "unknown_computer"
    envelope = agent.laptop.build_join_envelope(site, create_pool_link(site))

    joined = send_through_endpoint([UNKNOWN_SENDER], "POST", INVOKE_PATH, envelope)

    bearer = f"Bearer {Envelope.parse(joined.body).payload()['Token']}"
    assert agent.find_caller(authorization=bearer) == "lena"
    assert agent.can_open_socket(authorization=bearer)
    assert agent.send("GET", "/api/v1/me/", authorization=bearer).get_header(b"connection") == "close"


def test_key_alone_opens_nothing(agent):
    assert agent.send("GET", "/api/v1/deployments/").status == 401
    assert agent.send("POST", "/api/v1/uploads/").status == 401
    assert agent.send("GET", "/deployments/").get_header(b"location").startswith("/login/")
    assert b"open" in agent.send("GET", "/login/").body
    assert not agent.can_open_socket()


def test_token_is_useless_without_the_key(agent):
    headers = agent.build_headers(authorization=f"Bearer {agent.laptop.token}")
    response = send_through_endpoint([UNKNOWN_SENDER], "GET", "/api/v1/me/", headers=headers)
    assert (response.status, response.problem_code) == (403, "unknown_computer")
    assert not is_websocket_accepted(UNKNOWN_SENDER, "/ws/live/", headers)


def test_tokens_and_logins_of_other_accounts_do_not_count(site, agent):
    bearer = f"Bearer {create_api_token(site.root.user)}"
    browser = Client()
    browser.force_login(site.root.user)
    other_computer = join_as(site, site.root)
    other_computer.log_in()
    its_cookies = dict(other_computer.build_headers())[b"cookie"].decode()
    assert other_computer.find_caller() == "root"

    for headers in ({"authorization": bearer}, {"cookie": format_cookies(browser)}, {"cookie": its_cookies}):
        assert agent.find_caller(**headers) is None
        assert agent.send("POST", "/api/v1/uploads/", **headers).status == 401
        assert not agent.can_open_socket(**headers)
    assert agent.submit(create_login_link(site.root.user)).status == 403
    assert agent.submit(other_computer.laptop.invoke("/dms/me/login")["Path"]).status == 403


def test_computer_sends_no_envelope_but_the_one_to_join(site, agent):
    hello = Sender().trusted().message(site.handle, HELLO).to_json()
    assert agent.send("POST", INVOKE_PATH, hello).status == 404
    link = InvitationLink.parse(invoke(site.person, "/dms/computer/invite")["Link"])
    joined = agent.send("POST", INVOKE_PATH, agent.laptop.build_join_envelope(site, link))
    assert Envelope.parse(joined.body).payload()["Account"] == "person"


def test_routes_that_need_no_account_answer_nothing_even_to_an_administrator(site):
    agent = join_as(site, site.root)
    agent.log_in()
    assert agent.send("GET", "/admin/").status == 200
    paths = (
        "/login/ /admin/login/ /account/password/reset/ /account/oidc/oidc/login/ /account/2fa/webauthn/login/ "
        "/invited/secret/ /hooks/secret /join/ /metrics /readyz /tls/allowed /api/v1/login/begin /api/v1/actor/handle "
        "/api/v1/actor/send"
    )
    for path in paths.split():
        for method in ("GET", "POST"):
            assert b"not available through a computer" in agent.send(method, path).body, path
    assert not agent.can_open_socket("/ws/site/download/")


def iter_routes(patterns, prefix="", namespaces=()):
    for pattern in patterns:
        text = prefix + str(pattern.pattern)
        if isinstance(pattern, URLResolver):
            yield from iter_routes(
                pattern.url_patterns, text, (*namespaces, *filter(None, [pattern.namespace]))
            )
        else:
            key = text.replace("^", "").replace("/?$", "/").replace("$", "") or "(start)"
            yield key, ResolverMatch(pattern.callback, (), {}, pattern.name, namespaces=list(namespaces))


def test_rule_for_computers_agrees_with_the_access_matrix():
    differing = {
        key
        for key, match in iter_routes(get_resolver().url_patterns)
        if (callers := ROUTES.get(key, ROUTES.get(f"POST:{key}"))) is not None
        and match.view_name not in LIBRARY_VIEWS
        and requires_account(match) != (callers not in (EVERYBODY, NO_BAD_TOKEN, NOBODY))
    }
    # The first takes API tokens, but is no part of REST. The others are steps of a login, or need a passkey.
    assert differing == {
        "metrics",
        *(f"account/2fa/{step}/" for step in ("authenticate", "webauthn/login", "webauthn/add")),
    }


def test_admin_panel_does_not_exist_for_other_people(agent):
    agent.log_in()
    assert agent.send("GET", "/admin/").status == 404


@pytest.mark.parametrize("host", ["127.0.0.1:8765", "localhost", "lab.example.org", "shop.localhost"])
def test_other_hosts_are_refused(agent, host):
    response = agent.send("GET", "/", host=host, sec_fetch_dest="document")
    assert (response.status, response.get_header(b"location")) == (421, "")


def test_login_works_with_the_settings_of_a_site_behind_a_tls_proxy(agent, settings):
    settings.SECURE_PROXY_SSL_HEADER = ("HTTP_X_FORWARDED_PROTO", "https")
    settings.SESSION_COOKIE_NAME, settings.SESSION_COOKIE_SECURE = "__Host-dms_session_1", True

    assert agent.log_in().get_header(b"location") == "/"

    page = agent.send("GET", "/client/", x_forwarded_proto="https").body.decode()
    assert f"https://{TUNNEL_HOST}" not in page
    assert settings.DMS_DASHBOARD_HOST not in page
    assert agent.can_open_socket(x_forwarded_proto="https")
    assert not agent.can_open_socket(origin="http://elsewhere.example")


def test_only_a_computer_is_spared_the_redirect_to_https(agent, settings):
    settings.HTTPS = True
    browser = Client(headers={"Host": TUNNEL_HOST})
    response = browser.get("/deployments/?page=2")
    assert (response.status_code, response["Location"]) == (301, f"https://{TUNNEL_HOST}/deployments/?page=2")
    assert browser.get("/livez").status_code == 200
    assert agent.log_in().get_header(b"location") == "/"


def test_login_link_of_a_computer_asks_for_the_second_factor(site, agent):
    TOTP.activate(site.person.user, generate_totp_secret())
    code = RecoveryCodes.activate(site.person.user).get_unused_codes()[0]

    second_step = agent.log_in().get_header(b"location")

    assert agent.find_caller() is None
    agent.submit(second_step, code=code)
    assert agent.find_caller() == "person"
    invoke(site.root, "/dms/computer/revoke", ID=agent.laptop.row.pk)
    assert not UserSession.objects.exists()


def test_login_cannot_create_further_logins(agent):
    agent.log_in()
    csrf = next(value for name, value in agent.cookies.items() if "csrf" in name)
    response = agent.send(
        "POST", "/api/v1/dms/me/login", b"{}", content_type="application/json", x_csrftoken=csrf
    )
    assert response.problem_code == "not_a_computer"


def test_revoking_ends_the_login_and_the_tokens_that_it_has_created(site, agent):
    Client().post(create_login_link(site.person.user))
    agent.log_in()
    assert agent.submit("/account/tokens/", name="from the dashboard").status == 303
    assert (UserSession.objects.count(), list_valid_api_tokens(site.person.user).count()) == (2, 2)

    invoke(site.root, "/dms/computer/revoke", ID=agent.laptop.row.pk)

    assert (UserSession.objects.count(), list_valid_api_tokens(site.person.user).count()) == (1, 0)
    assert agent.send("GET", "/api/v1/me/").problem_code == "unknown_computer"


def test_page_of_tokens_creates_a_link_for_a_further_computer(site, agent):
    agent.log_in()
    shown_at = agent.submit("/account/tokens/", computer="1").get_header(b"location")
    page = agent.send("GET", shown_at).body.decode()
    link = InvitationLink.parse(re.search(r'id="invitation-link"[^>]*>([^<]+)', page)[1])
    assert Laptop().join(site, link)["Account"] == "person"


def test_computer_of_a_disabled_account_is_unknown(site, agent):
    set_user_active(site.person.user, active=False)
    assert agent.send("GET", "/api/v1/me/").problem_code == "unknown_computer"


def test_request_records_when_the_computer_was_seen(agent):
    Computer.objects.update(last_seen_at=None)
    agent.find_caller()
    first_seen = agent.laptop.row.last_seen_at
    agent.find_caller()
    assert first_seen is not None
    assert agent.laptop.row.last_seen_at == first_seen


def test_request_with_a_token_checks_once_when_the_computer_was_seen(agent, monkeypatch):
    statements, execute = [], CursorWrapper.execute

    def record(cursor, sql, *args):  # the request runs in other threads, which have their own connections
        statements.append(sql)
        return execute(cursor, sql, *args)

    monkeypatch.setattr(CursorWrapper, "execute", record)
    assert agent.find_caller(authorization=f"Bearer {agent.laptop.token}") == "person"
    assert sum('"last_seen_at" >' in sql for sql in statements) == 1


def test_guest_opens_the_dashboard_but_sets_no_password(site):
    agent = Agent(Laptop())
    agent.laptop.join(site, create_pool_link(site))
    agent.log_in()
    assert [agent.send("GET", path).status for path in ("/deployments/", "/account/password/set/")] == [
        200,
        403,
    ]
