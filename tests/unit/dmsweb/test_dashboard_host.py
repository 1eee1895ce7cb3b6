"""Browsers get the dashboard's cookies only at a host name that they share with no workload."""

import httpx
import pytest
from asgiref.sync import async_to_sync
from cryptography import x509
from django.conf import settings
from django.contrib.sessions.models import Session
from django.core.asgi import get_asgi_application
from django.test import Client

from dmsweb.client.transport import Transport
from dmsweb.home import Home
from dmsweb.login_binding import LoginBindingMiddleware
from dmsweb.setup.certificate import ensure_certificate
from tests.support.web.people import PASSWORD

pytestmark = [pytest.mark.ci, pytest.mark.django_db]

PAGE = {"Sec-Fetch-Dest": "document"}
SHARED = {"Host": "127.0.0.1:8765"}
OWN = {"Host": f"{settings.DMS_DASHBOARD_HOST}:8765"}
BOB = {"login": "bob", "password": PASSWORD}


@pytest.mark.parametrize("host", ["127.0.0.1:8765", "localhost:8765", "LOCALHOST.:8765", "[::1]:8765"])
def test_browser_is_led_from_a_shared_host_to_the_dashboards_own(people, host):
    for send in (Client().get, Client().post):
        response = send("/login/?next=/a", headers=PAGE | {"Host": host})
        assert response["Location"] == f"http://{OWN['Host']}/login/?next=/a"
        assert not response.cookies


def test_script_of_a_page_gets_neither_the_name_nor_a_cookie(people):
    response = Client().get("/login/", headers=SHARED | {"Sec-Fetch-Dest": "empty"})
    assert (response.status_code, dict(response.cookies)) == (200, {})
    assert settings.DMS_DASHBOARD_HOST not in response.text


@pytest.mark.parametrize("client", [{"REMOTE_ADDR": "192.0.2.7"}, {"HTTP_X_FORWARDED_FOR": "192.0.2.7"}])
def test_other_computer_does_not_learn_the_name(people, client):
    response = Client().get("/login/", headers=PAGE | SHARED, **client)
    assert response.status_code == 200
    assert settings.DMS_DASHBOARD_HOST not in response.text


@pytest.mark.parametrize("headers", [SHARED, PAGE | OWN])
def test_program_logs_in_at_the_loopback_address_and_a_browser_at_the_name(people, headers):
    client = Client(headers=headers)
    assert client.post("/login/", BOB)["Location"] == "/"
    assert client.get("/").status_code == 200


def test_login_that_a_browser_has_at_a_shared_host_ends(people):
    client = people.client("bob")
    key = client.session.session_key
    assert client.get("/", headers=PAGE | SHARED).cookies[settings.SESSION_COOKIE_NAME]["max-age"] == 0
    assert not Session.objects.filter(pk=key).exists()


def test_links_for_programs_have_the_loopback_address(people):
    page = people.client("bob").get("/client/", headers=PAGE | OWN).text
    assert "dms login http://127.0.0.1:8765" in page
    assert settings.DMS_DASHBOARD_HOST not in page


def test_client_takes_the_address_from_the_browser(tmp_path):
    assert Transport.connect(Home(tmp_path), f"http://{OWN['Host']}/", "token").url == "http://127.0.0.1:8765"


def test_certificate_does_not_publish_the_name(tmp_path):
    home = Home(tmp_path)
    home.create()
    ensure_certificate(home, settings.ALLOWED_HOSTS)
    (file,) = (path for path in tmp_path.rglob("*") if path.is_file() and b"BEGIN CERT" in path.read_bytes())
    extensions = x509.load_pem_x509_certificate(file.read_bytes()).extensions
    names = extensions.get_extension_for_class(x509.SubjectAlternativeName).value.get_values_for_type(
        x509.DNSName
    )
    assert "localhost" in names and settings.DMS_DASHBOARD_HOST not in names


@pytest.mark.django_db(transaction=True)
def test_cookie_of_plain_http_in_a_network_works_only_for_its_computer(people):
    application = LoginBindingMiddleware(get_asgi_application())

    def connect(address, cookies=None):
        transport = httpx.ASGITransport(application, client=(address, 1))
        return httpx.AsyncClient(transport=transport, base_url="http://testserver", cookies=cookies)

    @async_to_sync
    async def log_in_and_try_from(*addresses):
        browser = connect("192.0.2.7")
        token = (await browser.get("/login/")).cookies[settings.CSRF_COOKIE_NAME]
        await browser.post("/login/", data=BOB | {"csrfmiddlewaretoken": token})
        return [(await connect(address, browser.cookies).get("/")).status_code for address in addresses]

    assert log_in_and_try_from("192.0.2.7", "192.0.2.8", "127.0.0.1") == [200, 302, 302]


@pytest.mark.django_db(transaction=True)
@pytest.mark.parametrize(("scheme", "address"), [("http", "127.0.0.1"), ("https", "192.0.2.7")])
def test_session_key_from_the_database_logs_nobody_in(people, scheme, address):
    transport = httpx.ASGITransport(LoginBindingMiddleware(get_asgi_application()), client=(address, 1))
    origin = f"{scheme}://testserver"

    @async_to_sync
    async def try_cookie_and_stored_key():
        browser = httpx.AsyncClient(transport=transport, base_url=origin, headers={"origin": origin})
        token = (await browser.get("/login/")).cookies[settings.CSRF_COOKIE_NAME]
        await browser.post("/login/", data=BOB | {"csrfmiddlewaretoken": token})
        with_cookie = await browser.get("/")
        browser.cookies = {settings.SESSION_COOKIE_NAME: (await Session.objects.aget()).pk}
        return with_cookie.status_code, (await browser.get("/")).status_code

    assert try_cookie_and_stored_key() == (200, 302)
