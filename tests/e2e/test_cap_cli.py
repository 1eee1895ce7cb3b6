"""`./dms cap` and `./dms key` as black boxes: three contexts, a chain between them, and a grant with its revocation."""

import json
from pathlib import Path
from typing import Any

import pytest

from tests.support.site import Site

ASKED = "/dms/node/peers"


@pytest.fixture(scope="module")
def contexts(site: Site) -> dict[str, str]:
    """The contexts of an organisation and of a user, by name their DIDs."""
    site.json("key", "new", "unit-key")
    assert (
        site.json("cap", "new", "unit", "--key", "unit-key")["did"]
        == site.json("key", "did", "unit-key")["did"]
    )
    return {name: site.json("cap", "new", name)["did"] for name in ("org", "me")} | {
        "unit": site.json("key", "did", "unit-key")["did"]
    }


def cap(site: Site, *words: str, code: int = 0) -> Any:
    done = site.cli("cap", *words, "--json", check=False)
    assert done.returncode == code, (words, done.stdout, done.stderr)
    return json.loads(done.stdout) if done.stdout else json.loads(done.stderr or "{}")


def test_capability_is_delegated_across_three_contexts(
    site: Site, contexts: dict[str, str], tmp_path: Path
) -> None:
    elsewhere = contexts["org"]
    given = cap(site, "grant", "-c", "org", contexts["unit"], "/dms", "--depth", "4", "--days", "3")
    assert list(given["tok"][0]["dms"])[:3] == ["act", "iss", "sub"]
    assert cap(site, "delegate", "-c", "unit", contexts["me"], ASKED, code=1)["title"] == "not authorized"
    assert cap(site, "anchor", "-c", "unit", "--provide", json.dumps(given))["anchored"] == 1
    handed = cap(site, "delegate", "-c", "unit", contexts["me"], ASKED, "--audience", elsewhere)
    file = tmp_path / "handed.json"
    file.write_text(json.dumps(handed["tok"][0]))  # one token alone, from a file
    cap(site, "anchor", "-c", "me", "--provide", str(file))
    (drawn,) = cap(site, "inspect", str(file))["tokens"]
    assert [link["issuer"] for link in drawn["links"]] == [contexts["unit"], contexts["org"]]
    assert drawn["links"][1]["depth"] == 4
    assert "└─ rests on" in site.cli("cap", "inspect", str(file)).stdout
    # More than was given is not to be had.
    assert "covers" in cap(site, "delegate", "-c", "unit", contexts["me"], "/", code=1)["detail"]
    altered = json.loads(json.dumps(handed))
    altered["tok"][0]["dms"]["cap"] = ["/dms"]
    (drawn,) = cap(site, "inspect", json.dumps(altered), code=1)["tokens"]
    assert any("signature" in fault for fault in drawn["links"][0]["faults"])
    assert (
        cap(site, "anchor", "-c", "me", "--provide", json.dumps(altered), code=1)["title"] == "not authorized"
    )
    yes = cap(site, "check", "--who", contexts["me"], "--can", ASKED, "--on", elsewhere)
    assert yes["Allowed"]
    assert len(yes["Chain"]) == 2
    # Anybody else would have to trust the organisation.
    stranger = contexts["unit"]
    assert not cap(site, "check", "--who", contexts["me"], "--can", ASKED, "--on", stranger, code=4)["Known"]
    revocation = cap(site, "revoke", "-c", "org", json.dumps(given))
    cap(site, "anchor", "-c", "unit", "--revoke", json.dumps(revocation))
    assert cap(site, "list", "-c", "unit")["provide"] == {}
    assert cap(site, "delegate", "-c", "unit", contexts["me"], ASKED, code=1)["title"] == "not authorized"
    # Only its issuer revokes a token.
    assert "only" in cap(site, "revoke", "-c", "unit", json.dumps(given), code=1)["detail"]


def test_check_answers_allowed_or_denied_with_the_command_to_grant(
    site: Site, contexts: dict[str, str]
) -> None:
    who = contexts["me"]
    no = cap(site, "check", "--who", who, "--can", ASKED, code=1)
    assert no["Commands"] == [f"here: ./dms people cap grant {who} {ASKED}"]
    cap(site, *no["Commands"][0].removeprefix("here: ./dms people cap ").split())
    assert cap(site, "check", "--who", who, "--can", ASKED)["Allowed"]
    cap(site, "anchor", "--root", who)
    assert cap(site, "check", "--who", who, "--can", "/dms/cap/anchor")["Why"] == "a root of this node"
    assert cap(site, "remove", "--root", who)["removed"] == 1
    assert cap(site, "remove", "--root", who, code=1)["title"] == "not found"
    (token,) = [item for item in cap(site, "list")["items"] if item["subject"] == who]
    (link,) = cap(site, "check", "--who", who, "--can", ASKED)["Chain"]
    assert cap(site, "revoke", link["key"])["revoked"] is True
    assert "not found" in cap(site, "revoke", link["key"] + "0", code=1)["title"]
    assert "no token" in cap(site, "check", "--who", who, "--can", ASKED, code=1)["Why"]
    written = site.cli("activity", "export", "--path", "/dms/cap").stdout.splitlines()
    paths = [json.loads(line)["path"] for line in written]
    assert {"/dms/cap/grant", "/dms/cap/root/anchor", "/dms/cap/root/remove", "/dms/cap/revoke"} <= set(paths)
    verdict = site.json("activity", "verify")
    assert verdict["verified"]
    assert verdict["entries"] >= len(written)


def test_context_is_saved_and_loaded(site: Site, contexts: dict[str, str]) -> None:
    saved = Path(cap(site, "save", "-c", "org")["file"])
    assert json.loads(saved.read_text())["did"] == {"uri": contexts["org"]}
    assert cap(site, "load", "-c", "org", str(saved))["roots"] == 0
