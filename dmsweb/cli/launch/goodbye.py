"""The output of `site down` about the work that keeps running."""

from collections import defaultdict
from collections.abc import Iterator
from typing import Final

from capabilities.rules.refusal import Refusal
from dmsweb.cli.common.session import Session
from dmsweb.client import answers
from node.pages.rules.formats import format_time_span

TIMEOUT_S: Final = 5.0
NAMES_SHOWN: Final = 8


def announce_shutdown(session: Session) -> list[str]:
    """Have the site tell the others, and return lines about its work. A site that hangs must still be stopped."""
    try:
        return list(describe_running_work(session.call("/dms/node/onboarding/goodbye", timeout_s=TIMEOUT_S)))
    except Refusal:
        return []


def describe_running_work(goodbye: answers.GoodbyeResponse) -> Iterator[str]:
    """Yield a line for each machine and limit, with the names of the deployments."""
    names = defaultdict[str, list[str]](list)
    for work in goodbye["Here"]:
        names[f"still running on {work['Machine']}, until that is switched off"].append(work["Name"])
    for work in goodbye["Elsewhere"]:
        limit = format_time_span(work.get("LimitSeconds") or 0)
        if work["Leased"]:
            heading = (
                f"ending on {work['Machine']} in {limit}, because it is still starting or has `redeploy`"
            )
        else:
            heading = f"still running on {work['Machine']}, for up to {limit}"
        names[heading].append(work["Name"])
    for heading, deployments in names.items():
        more = f" and {len(deployments) - NAMES_SHOWN} more" if len(deployments) > NAMES_SHOWN else ""
        yield f"{heading}: {', '.join(deployments[:NAMES_SHOWN])}{more}"
    if goodbye["Informed"]:
        yield f"told {', '.join(goodbye['Informed'])} that this site is offline"
