"""Log in through an OpenID Connect provider with Django's test client."""

from urllib.parse import parse_qs, urlsplit

START, BACK = "/account/oidc/oidc/login/", "/account/oidc/oidc/login/callback/"


def start_login(client, provider, where=START):
    """Go to the provider; return what it is asked."""
    page = client.post(where)
    assert page.status_code == 200, page.content
    target = page.context["target"]
    # A page, no redirect: the policy holds redirects after a form to this site.
    assert target.startswith(f"{provider.url}/authorize?")
    asked = {name: values[0] for name, values in parse_qs(urlsplit(target).query).items()}
    provider.nonce = asked["nonce"]
    return asked


def log_in(client, provider, where=START):
    asked = start_login(client, provider, where)
    return client.get(BACK, {"code": "c", "state": asked["state"]})
