"""Names of deployments for the completion in a shell. It is quick and says nothing, also when no site runs."""

import re

import click

from capabilities.rules.refusal import Refusal
from dmsweb.cli.common.session import Session, apply_global_options, use_saved_login
from dmsweb.client import answers
from dmsweb.client.session import SiteSession
lazy from dmsweb.client.sites.survey import Survey

TIMEOUT_S = 1.5
MAX_COMPLETIONS = 100
# Bash puts a completion on the command line without quotes.
PLAIN_WORD = re.compile(r"\w[\w.@+/-]*")


def complete_deployment_names(ctx: click.Context, param: click.Parameter, incomplete: str) -> list[str]:
    """Return the names of the newest deployments that begin with the typed letters; after a slash, `owner/name`."""
    _, slash, word = incomplete.rpartition("/")
    session = ctx.find_object(Session) or Session()
    for options in (ctx.parent.params if ctx.parent else {}, ctx.params):
        apply_global_options(session, options)

    def fetch_rows(site: SiteSession) -> list[answers.Deployment]:
        params = {"limit": MAX_COMPLETIONS, "search": word}
        return list(site.client.send("GET", "/deployments/", params=params, timeout_s=TIMEOUT_S)["items"])

    try:
        use_saved_login(session)
        if session.has_several_sites:
            survey = Survey(session, fetch_rows)
            survey.wait_briefly()
            rows = [row for site_rows in survey.results.values() for row in site_rows]
        else:
            rows = fetch_rows(session)
        names = [row["name"] for row in rows] + [
            f"{row['owner_name']}/{row['name']}" for row in rows if slash
        ]
        return [
            name
            for name in dict.fromkeys(names)
            if PLAIN_WORD.fullmatch(name) and name.startswith(incomplete)
        ]
    except Refusal, OSError, ValueError, LookupError, TypeError:
        return []


deployments_argument = click.argument(
    "deployments", nargs=-1, required=True, metavar="DEPLOYMENT...", shell_complete=complete_deployment_names
)
