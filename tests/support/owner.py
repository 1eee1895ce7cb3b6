"""Log in and submit forms as a browser does."""

import re
from collections.abc import Iterator
from contextlib import contextmanager

import httpx

from tests.support.site import Site

HIDDEN = re.compile(r'name="csrfmiddlewaretoken" value="([^"]+)"')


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
