"""Gets an allocation's secrets from this site or another one, and puts its `keys` into the container.

Secrets travel sealed for the key of the node that asks. If another site does not answer at a restart, the values of the
attempt before are used; a first start waits.

An SSH key without `dest` may log in: it becomes a line of the `authorized_keys` of the container's user. Every other
key is a file that only this user can read.

In a volume, `authorized_keys` outlives the container. So each added line ends with the name of its service, and the
next container can tell a former key from one that a person has added.
"""

import base64
import io
import posixpath
import re
import tarfile
import time
from collections.abc import Collection, Iterable, Iterator, Mapping
from dataclasses import replace
from functools import partial

from capabilities.config.numbers import NUMBERS
from capabilities.key.rules.did import decode_did_key
from capabilities.key.rules.keys import InvalidKeyError
from capabilities.rules.refusal import Refusal
from deployments.ensemble.model import KeySpec
from deployments.ensemble.secrets import inject_secrets, list_allocation_secrets
from deployments.models import Allocation, Job
from deployments.remote.services.routing import build_instance_reference
from deployments.rules.paths import build_ensemble_path
from deployments.secrets.issued_values import issue_instance_secrets
from deployments.secrets.rules.masking import NO_MASKS
from deployments.secrets.services import (
    SecretValues,
    find_last_attempt_secrets,
    record_secrets_for_masking,
    seal_secret_values,
    unseal_secret_values,
)
from deployments.versions.selectors import find_readable_ensemble
from node.hosts.selectors import get_leader_node
from node.models import Peer
from node.peers.services.sending import build_peer_destination, invoke_peer
from node.workers.rules import is_on_worker_node
from workers.executors.base import Cause, ExecutorError
from workers.executors.order import ArchiveFactory, ContainerView, ExecutionRequest
from workers.streams.node import Secrets, request_from_node

SSH = "ssh"
# Programs refuse keys in folders that others may enter.
PRIVATE_FOLDERS = frozenset({".ssh", ".gnupg"})
MARKED_LINE = re.compile(r".* dms:(\S+)")
Key = tuple[str, str, bytes]


class SecretsUnavailableError(Exception):
    """The site or node that has the secrets does not answer now. The text names it."""


def attach_secrets(request: ExecutionRequest, allocation: Allocation) -> ExecutionRequest:
    """Return the request with the values of the secrets that the allocation names, and with its keys.

    Raise SecretsUnavailableError if they cannot be had now, and ExecutorError if another try would not help.
    """
    names, keys = list_allocation_secrets(allocation.parsed_spec), allocation.parsed_spec.keys
    writes_keys = bool(keys) or _may_have_former_keys(request, allocation)
    if not names and not writes_keys:
        return request
    try:
        values = _fetch_or_reuse_values(allocation, names) if names else {}
        covers = record_secrets_for_masking(allocation, values) if names else NO_MASKS
        plain = {name: value.data for name, value in values.items()}
        workload = inject_secrets(request.workload, plain)
    except Refusal as refusal:
        raise ExecutorError(
            Cause.START_FAILED, f"its secrets are not available: {refusal.detail_with_hint}"
        ) from None
    service = allocation.parsed_spec.service
    key_files = (
        build_key_copies(keys, plain, service, _list_services(allocation) - {service}) if writes_keys else ()
    )
    places = {place for place, _ in key_files} | {file.path for file in request.workload.files if file.secret}
    return replace(
        request,
        workload=workload,
        covers=covers,
        copies=(*request.copies, *key_files),
        secret_places=frozenset(places),
    )


def _may_have_former_keys(request: ExecutionRequest, allocation: Allocation) -> bool:
    """Say whether a volume may hold the keys of an earlier instance, also of a replaced deployment."""
    if (
        not request.mounts
        or request.workload.read_only
        or not allocation.parsed_spec.abilities.receives_files
    ):
        return False
    return Allocation.objects.filter(
        owner=allocation.owner_id,
        deployment__name=allocation.deployment.name,
        name=allocation.name,
        spec__keys__0__isnull=False,
    ).exists()


def _list_services(allocation: Allocation) -> set[str]:
    ensemble = find_readable_ensemble(allocation.version_id)
    return {spec.service for spec in ensemble.allocations.values()} if ensemble else set()


def _fetch_or_reuse_values(allocation: Allocation, names: set[str]) -> SecretValues:
    try:
        return fetch_allocation_secrets(allocation)
    except Refusal as refusal:
        if refusal.status < 500 and refusal.status != 429:
            raise
        before = find_last_attempt_secrets(allocation, names)
        if before is None:
            raise SecretsUnavailableError(refusal.detail) from None
        return before


def fetch_allocation_secrets(allocation: Allocation) -> SecretValues:
    """Return the secrets of an allocation. Raise Refusal, with a status of 500 or more if another try may help."""
    if is_on_worker_node():
        return _unseal(request_from_node(get_leader_node(), Secrets(allocation.pk)))
    if allocation.deployment.site:
        return _fetch_from_orchestrator(allocation)
    return issue_instance_secrets(allocation)


def _fetch_from_orchestrator(allocation: Allocation) -> SecretValues:
    site = allocation.deployment.site
    peer = Peer.objects.filter(did=site).first()
    if peer is None:
        raise Refusal("not_found", f"the site {site[:24]} is no longer known", status=404)
    request = build_instance_reference(allocation, Job.objects.get(pk=allocation.deployment_id)).wire()
    path = f"{build_ensemble_path(allocation.deployment_id)}/secrets"
    response = invoke_peer(build_peer_destination(peer), path, request, timeout_s=NUMBERS.secrets_answer_s)
    return _unseal(base64.b64decode((response.payload or {}).get("Sealed") or ""))


def _unseal(sealed: bytes) -> SecretValues:
    try:
        return unseal_secret_values(sealed)
    except InvalidKeyError, ValueError:
        raise Refusal("bad_answer", "the answer is not sealed for the key of this node", status=502) from None


def seal_secrets_for_node(allocation: Allocation) -> bytes:
    """Return the secrets of an allocation, sealed for the worker node that runs it."""
    return seal_secret_values(
        fetch_allocation_secrets(allocation), decode_did_key(allocation.node.identity.did)
    )


def build_key_copies(
    keys: Iterable[KeySpec], values: Mapping[str, bytes], service: str, other_services: Collection[str] = ()
) -> tuple[tuple[str, ArchiveFactory], ...]:
    """Return what puts the keys into a container and removes former ones. Those of `other_services` stay."""
    key_files = [
        (key.type, key.dest, values[key.secret] if key.secret else key.file.encode())
        for key in keys
        # Earlier releases accepted the path of a file, which no node can read.
        if key.secret or len(key.file.split()) > 1
    ]
    return ((SSH, partial(_build_archive, key_files, service, other_services)),)


def _build_archive(
    keys: list[Key], service: str, other_services: Collection[str], inside: ContainerView
) -> Iterator[bytes]:
    """Return a tar archive to unpack at `/`.

    The engine cannot read from a container while it unpacks an archive there. So this reads everything first.
    """
    passwd = b"".join(inside.read("/etc/passwd") or ()).decode(errors="replace")
    home = resolve_user_home(inside.user[0], passwd)
    logins = posixpath.join(home, ".ssh", "authorized_keys")
    files = {posixpath.normpath(place): data for _, place, data in keys if place}
    wanted = [
        line.strip() for _, place, data in keys if not place for line in data.splitlines() if line.strip()
    ]
    if wanted or logins not in files:
        existing = b"".join(inside.read(logins) or ()).splitlines()
        # Earlier releases wrote the wanted lines without a mark.
        lines = [line for line in existing if line.strip() not in wanted and _is_kept(line, other_services)]
        if wanted or lines != existing:
            lines += [line + f" dms:{service}".encode() for line in wanted]
            files[logins] = b"".join(line + b"\n" for line in lines)
    buffer = io.BytesIO()
    with tarfile.open(fileobj=buffer, mode="w") as archive:
        folders = {posixpath.dirname(place) for place in files}
        for folder in sorted(path for path in folders if posixpath.basename(path) in PRIVATE_FOLDERS):
            entry = _build_tar_entry(folder, inside, 0o700)
            entry.type = tarfile.DIRTYPE
            archive.addfile(entry)
        for place, data in files.items():
            entry = _build_tar_entry(place, inside, 0o600)
            entry.size = len(data)
            archive.addfile(entry, io.BytesIO(data))
    return iter((buffer.getvalue(),))


def _is_kept(line: bytes, other_services: Collection[str]) -> bool:
    marked = MARKED_LINE.fullmatch(line.decode(errors="replace"))
    return marked is None or marked[1] in other_services


def _build_tar_entry(place: str, inside: ContainerView, mode: int) -> tarfile.TarInfo:
    entry = tarfile.TarInfo(place.strip("/"))
    entry.mode, entry.mtime = mode, int(time.time())
    entry.uid, entry.gid = inside.user
    return entry


def resolve_user_home(uid: int, passwd: str) -> str:
    """Return the home of a user by the container's /etc/passwd; else /root for root, and / for others."""
    rows = [row.split(":") for row in passwd.splitlines()]
    home = next(
        (row[5] for row in rows if len(row) > 5 and row[2] == str(uid) and row[5].startswith("/")), ""
    )
    return home or ("/" if uid else "/root")
