"""A program that sends one message through Apprise. It reads JSON from its input, and answers with its exit code."""

import json
import signal
import sys
from typing import Final

lazy import apprise

SENT: Final = 0
REFUSED: Final = 3
NOT_UNDERSTOOD: Final = 4


def main() -> int:
    """Send the message and return the exit code."""
    request = json.load(sys.stdin)
    signal.alarm(request["limit_s"])  # it ends in time even if its worker was killed
    asset = apprise.AppriseAsset(app_id="dmsweb", app_desc=request["site"], async_mode=False)
    # `Apprise.add` would split the text into several addresses, of which only the first was checked.
    service = apprise.Apprise.instantiate(request["address"], asset=asset)
    if service is None:
        return NOT_UNDERSTOOD
    sent = apprise.Apprise(service, asset=asset).notify(
        request["body"],
        title=request["title"],
        notify_type=apprise.NotifyType.FAILURE if request["trouble"] else apprise.NotifyType.INFO,
        body_format=apprise.NotifyFormat.TEXT,
    )
    return SENT if sent else REFUSED


if __name__ == "__main__":
    sys.exit(main())
