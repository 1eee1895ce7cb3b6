"""What the owner of a node sets in the Django admin, done as a browser does it: login link, form, save."""

import json
import re
from collections.abc import Iterator, Sequence
from contextlib import contextmanager

import httpx

from tests.support.envelopes import make_rest_client
from tests.support.site import Site

HIDDEN = re.compile(r'name="csrfmiddlewaretoken" value="([^"]+)"')


def save_node_settings(site: Site, *, location: dict[str, str], allowances: Sequence[str] = ()) -> None:
    """Set the node's location and allowances; AssertionError when the admin does not take them."""
    with make_rest_client(site, site.token) as api:
        node = api.get("/nodes/").json()["items"][0]["id"]
    with log_in_as_admin(site) as browser:
        form = {"location": json.dumps(location), "allowances": json.dumps(list(allowances))}
        answer = submit_form(browser, f"/admin/node/node/{node}/change/", form)
        assert answer.url.path == "/admin/node/node/", answer.text[-2000:]


@contextmanager
def log_in_as_admin(site: Site) -> Iterator[httpx.Client]:
    """Give a client with the cookies of the site's administrator."""
    with httpx.Client(base_url=site.url, follow_redirects=True, timeout=60, trust_env=False) as browser:
        submit_form(browser, str(site.json("people", "login-link")["login_url"]), {})
        yield browser


def submit_form(browser: httpx.Client, url: str, form: dict[str, str]) -> httpx.Response:
    """Load a page, and post to it with its CSRF token."""
    page = browser.get(url).raise_for_status()
    found = HIDDEN.search(page.text)
    assert found, page.text[-2000:]
    answer = browser.post(
        str(page.url),
        data={"csrfmiddlewaretoken": found[1], **form},
        headers={"Referer": str(page.url), "Origin": str(browser.base_url).rstrip("/")},
    )
    return answer.raise_for_status()
