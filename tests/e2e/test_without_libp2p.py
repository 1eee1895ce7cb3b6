"""The commands of the README neither install nor import libp2p."""

from pathlib import Path

from tests.support.live.operations import onboard_when_free
from tests.support.require import require
from tests.support.services import wait_for
from tests.support.site import running_site

STRANGER = "/ip4/127.0.0.1/tcp/1/p2p/12D3KooWAzqCiyCDzeYSWdHTxnW5r81UoLrmcaci6BTFnDCcxRzi"


def test_pooled_sites_run_a_job_and_restart_without_libp2p(tmp_path: Path) -> None:
    require("docker")
    # These packages hide the real ones, and leave a file when any process imports them.
    imported = tmp_path / "imported"
    for name in ("libp2p", "multiaddr"):
        (tmp_path / f"{name}.py").write_text(f"open({str(imported)!r}, 'w').close()")
    defaults = {"DMS_P2P": "", "PYTHONPATH": str(tmp_path), "DMS_ONBOARD_MIN_PERCENT": "1"}

    with running_site(defaults | {"DMS_SITE_NAME": "lender"}) as lender, running_site(defaults) as site:
        onboard_when_free(lender)
        site.cli("join", lender.json("invite", "--pool")["Link"], "--yes")
        port = site.document["port"]
        site.cli("down")
        site.up("--port", str(port))
        assert (
            site.cli("run", "--yes", "--on", "lender", "dms.local/base:1", "--", "echo", "hi").stdout
            == "hi\n"
        )

        for member in (site, lender):
            status = member.json("status")
            assert status["network"] == ""
            assert "network" not in {process["name"] for process in status["processes"]}
            own = member.json("peers", "self")
            assert own["Network"]["state"] == "off"
            assert "/p2p/" not in own["listen_addr"]
        (peer,) = site.json("peers", "list")["Peers"]
        assert (peer["state"], peer["via"]) == ("reachable", "https")
        assert site.json("peers", "connect", peer["did"])["Status"] == "CONNECTED"
        assert site.json("peers", "ping", peer["did"])["RTT"] > 0
        assert site.json("peers", "dht") == {"Peers": []}
        assert site.json("peers", "score") == {"Score": {}}
        assert not imported.exists()

        # A libp2p address asks for the host, which shows that an import would have been noticed.
        site.cli("peers", "ping", STRANGER, check=False)
        wait_for(imported.exists, what="the import of libp2p")
