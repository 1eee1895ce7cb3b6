"""Says in plain words why restic has failed."""

import json
import re
from typing import Final

from capabilities.rules.refusal import Refusal
from node.backups.rules.location import RepositoryLocation

EXISTS: Final = "repository_exists"
FULL: Final = "disk_full"
LOCKED: Final = "repository_locked"
MISSING: Final = "repository_missing"
WRONG_KEY: Final = "wrong_key"
MESSAGE_MAX_CHARS: Final = 300
# Code, restic's words, the fault, and what helps. The first that matches counts: restic ends many faults with the
# question whether there is a repository.
KNOWN_ERRORS: Final = (
    (
        WRONG_KEY,
        "wrong password",
        "the key does not open the repository",
        "give the key that its set-up showed",
    ),
    (
        EXISTS,
        "config file already exists|already initialized",
        "this address has a repository",
        "give its key",
    ),
    (MISSING, "bucket does not exist", "the server has no such bucket", "check the address"),
    (LOCKED, "already locked", "another program has locked the repository", "try again when that has ended"),
    (
        "wrong_host_key",
        "host key verification failed|no matching host key",
        "the SFTP server has another host key than the given one",
        "if the server has a new key, give that one",
    ),
    (
        "repository_denied",
        r"access ?denied|access key id|signature we calculated|permission denied \(",
        "the repository's server refuses the credentials",
        "check them, and their rights there",
    ),
    (
        "repository_unreachable",
        "connection refused|no such host|could not resolve|timed out|i/o timeout|unreachable|no route to|x509:",
        "the repository's server cannot be reached",
        "check its address, its certificate and the network",
    ),
    (FULL, "no space left|quota exceeded", "a disk is full", "free some space, or keep fewer backups"),
    (
        "repository_denied",
        "permission denied|read-only file system",
        "the site may not use a file or folder",
        "give the site's user the right to it",
    ),
    (
        MISSING,
        "is there a repository|repository does not exist",
        "there is no repository at this address",
        "check the address, and whether its disk is mounted",
    ),
    (
        "snapshot_missing",
        "no matching id|invalid id|failed to find snapshot",
        "the repository does not have this backup",
        "choose another one",
    ),
    (
        "repository_damaged",
        "contains errors|ciphertext verification|does not match|invalid data|not found in (index|repository)",
        "the repository is damaged",
        "check its disk, and set up backups at a new address",
    ),
)


def build_restic_refusal(errors: str, location: RepositoryLocation) -> Refusal:
    """Return the refusal for what a failed restic has written. Its text holds no key and no credential."""
    lines = [_extract_message(line) for line in errors.splitlines() if line.strip()] or ["it gave no reason"]
    for code, pattern, problem, hint in KNOWN_ERRORS:
        if matching_lines := [line for line in lines if re.search(pattern, line, re.IGNORECASE)]:
            quotation = (
                "" if code in (WRONG_KEY, MISSING) else f" ({_mask_secrets(matching_lines[0], location)})"
            )
            return Refusal(code, problem + quotation, status=409, hint=hint)
    last = next((line for line in lines if line.startswith("Fatal")), lines[-1])
    return Refusal("restic_failed", f"restic failed: {_mask_secrets(last, location)}", status=409)


def _extract_message(line: str) -> str:
    """Return the message of a line, which newer releases of restic write as JSON."""
    try:
        document = json.loads(line)
        return " ".join(str(document.get("message") or document["error"]["message"]).split())
    except ValueError, KeyError, TypeError, AttributeError:
        return line.strip()


def _mask_secrets(line: str, location: RepositoryLocation) -> str:
    for secret in filter(None, (location.key, location.secret_key, location.access_key)):
        line = line.replace(secret, "***")
    return line.removeprefix("Fatal: ")[:MESSAGE_MAX_CHARS]
