"""Stores secrets, finds their values for a start, and keeps what a log has to hide."""

import base64
import json
import os
from collections.abc import Collection, Iterable, Mapping
from contextlib import suppress
from dataclasses import dataclass, replace
from typing import Any

from django.db import transaction
from django.utils import timezone

from capabilities.config.numbers import NUMBERS
from capabilities.key import custody
from capabilities.key.rules.keys import InvalidKeyError, PublicKey
from capabilities.key.rules.sealing import decrypt_sealed_box, encrypt_for_key
from capabilities.models import Identity, Team
from capabilities.people.naming import describe_owner
from capabilities.rules.product import DMS
from capabilities.rules.refusal import Reason, Refusal
from capabilities.services import get_scoped_deployment_id
from deployments.ensemble.model import Ensemble
from deployments.ensemble.problems import find_close_match
from deployments.ensemble.secrets import (
    NAME,
    decode_secret_text,
    inject_login_secret,
    list_allocation_secrets,
    list_text_secrets,
)
from deployments.ensemble.workload.build import DOCKERFILE_MAX_BYTES, BuildSpec
from deployments.ensemble.workload.model import Workload
from deployments.ensemble.workload.options import RegistryLogin
from deployments.formats.repository import Repository
from deployments.models import Allocation, AllocationSecrets, Secret
from deployments.rules.references import NO_OWNERS, NameOwners
from deployments.secrets.rules.generated import is_generated_secret
from deployments.secrets.rules.masking import (
    MIN_BYTES,
    NO_MASKS,
    SecretMasks,
    build_secret_placeholders,
    can_mask,
)
from deployments.secrets.rules.registries import (
    format_login_secret_name,
    list_dockerfile_registries,
    parse_image_registry,
    parse_login_registry,
)
from deployments.secrets.selectors import UsableSecrets, load_usable_secrets
from deployments.uploads.services import get_upload_store

PURPOSE = b"dms:secret:1"
SEED_BYTES = 16
# Between the name of a secret and the seed of an earlier value. No name contains it.
EARLIER = "@"
# Older values are in no stored log any more, unless an allocation restarts with each change.
EARLIER_MAX = 64


@dataclass(frozen=True, slots=True)
class SecretValue:
    """The value of a secret, and the seed of the stand-ins that replace it in logs."""

    data: bytes
    seed: bytes

    def __repr__(self) -> str:
        return "Value(..)"


SecretValues = Mapping[str, SecretValue]


def store_secret(
    name: str,
    data: bytes,
    *,
    owner: Identity | None,
    team: Team | None,
    by: Identity,
    generated: bool = False,
) -> tuple[Secret, bool]:
    """Store a secret of a person or a team, and return it with whether it is new. Raises Refusal.

    A `generated` value never replaces an existing one.
    """
    if not NAME.fullmatch(name):
        raise _build_invalid_refusal(
            "Name", f"{name[:60]!r} is no name of a secret", "letters, digits, _, - and dots"
        )
    if not data:
        raise _build_invalid_refusal(
            "Secret", "the value is empty", f"delete the secret instead: {DMS} secrets delete {name}"
        )
    if not can_mask(data):
        raise _build_invalid_refusal(
            "Secret",
            f"the value is too short to be masked in logs: it needs a line of at least {MIN_BYTES} bytes",
            "choose a longer value, or use a plain variable if it is not secret",
        )
    if len(data) > NUMBERS.secret_max_bytes:
        limit = f"a secret has at most {NUMBERS.secret_max_bytes} bytes, and this one has {len(data)}"
        raise _build_invalid_refusal("Secret", limit, "put a large file into a volume")
    rows = Secret.objects.filter(owner=owner, team=team)
    if not rows.filter(name=name).exists() and rows.count() >= NUMBERS.secrets_max_count:
        raise Refusal(
            "too_many_secrets",
            f"{team or owner} has {NUMBERS.secrets_max_count} secrets already, which is the limit",
            status=409,
            hint=f"delete one that nobody uses: {DMS} secrets list",
        )
    sealed = custody.seal_secret(os.urandom(SEED_BYTES) + data, PURPOSE)
    store = Secret.objects.get_or_create if generated else Secret.objects.update_or_create
    origin = Secret.Origin.GENERATED if generated else Secret.Origin.PERSON
    return store(
        owner=owner,
        team=team,
        name=name,
        defaults={"sealed": sealed, "origin": origin, "changed_by": by, "changed_at": timezone.now()},
    )


def _build_invalid_refusal(field_name: str, text: str, hint: str) -> Refusal:
    reason = Reason("value", text, field_name, hint=hint)
    return Refusal("invalid_request", text, status=422, hint=hint, reasons=(reason,))


def load_secret_values(
    owner: Identity, names: Collection[str], name_owners: NameOwners = NO_OWNERS
) -> dict[str, SecretValue]:
    """Return the values of these secrets for a deployment of `owner`. Raise Refusal if one is missing."""
    usable = load_usable_secrets(owner, name_owners)
    missing = [_explain_missing(name, usable, "") for name in sorted(names) if name not in usable.found]
    if missing:
        raise Refusal(
            "secrets_missing", missing[0].message, status=409, hint=missing[0].hint, reasons=tuple(missing)
        )
    rows = {name: usable.found[name].pk for name in names}
    sealed = dict(Secret.objects.filter(pk__in=rows.values()).values_list("pk", "sealed"))
    return {name: unseal_stored_secret(sealed[key]) for name, key in rows.items()}


def unseal_stored_secret(sealed: bytes | memoryview) -> SecretValue:
    """Return the value in `Secret.sealed`."""
    opened = custody.unseal_secret(bytes(sealed), PURPOSE)
    return SecretValue(opened[SEED_BYTES:], opened[:SEED_BYTES])


def _explain_missing(name: str, usable: UsableSecrets, path: str) -> Reason:
    if name in usable.unclear:
        several = " or ".join(f"${{secret:{qualified_name}}}" for qualified_name in usable.unclear[name])
        return Reason("secret", f"several of your teams have a secret {name}", path, hint=f"write {several}")
    if name in usable.former_owners:
        text = f"the secret {name} of {describe_owner(usable.former_owners[name])} is no longer available"
        return Reason(
            "secret", text, path, hint=f"set it again; {DMS} apply takes the one that has this name now"
        )
    team, _, last = name.rpartition("/")
    command = f"{DMS} secrets set {last[:100]}" + (f" --team {team}" if team else "")
    hint = f"set it: {command}"
    if similar_name := find_close_match(name, usable.found):
        hint = f"did you mean {similar_name}?; {hint}"
    return Reason("secret", f"there is no secret {name[:100]!r}", path, hint=hint)


def add_registry_logins(owner: Identity, ensemble: Ensemble) -> Ensemble:
    """Return the ensemble with the logins that its owner has for the registries of its images.

    A build gets one: for the first registry of its base images that has any.
    """
    images = {
        name: [
            format_login_secret_name(registry) for registry in list_workload_registries(owner, spec.workload)
        ]
        for name, spec in ensemble.allocations.items()
        if spec.abilities.uses_container_images and not spec.workload.registry_login
    }
    named = {login for logins in images.values() for login in logins}
    if not named or not Secret.objects.filter(name__in=named).exists():
        return ensemble
    usable, allocations = load_usable_secrets(owner), dict(ensemble.allocations)
    for name, logins in images.items():
        if login := next((candidate for candidate in logins if candidate in usable.found), ""):
            workload = allocations[name].workload
            added = RegistryLogin(
                secret=login, registry=parse_login_registry(login) if workload.build else ""
            )
            allocations[name] = replace(allocations[name], workload=replace(workload, registry_login=added))
    return replace(ensemble, allocations=allocations)


def list_workload_registries(owner: Identity, workload: Workload) -> list[str]:
    """Return the registries from which an execution gets images."""
    build = workload.build
    if not build:
        return [parse_image_registry(workload.image)]
    return list_dockerfile_registries(read_build_dockerfile(owner, build))


def read_build_dockerfile(owner: Identity, build: BuildSpec) -> str:
    """Return the Dockerfile of a build; empty if the owner's files lack it."""
    text = build.dockerfile_inline
    with suppress(Refusal):  # `require_uploaded_bundles` says what is missing
        data = None if text else get_upload_store(owner).file(build.context, build.path, DOCKERFILE_MAX_BYTES)
        text = text or (data or b"").decode(errors="replace")
    return text


def find_registry_login(owner: Identity, image: str) -> RegistryLogin | None:
    """Return the login of a person for the registry of an image; None without one."""
    name = format_login_secret_name(parse_image_registry(image))
    if name not in load_usable_secrets(owner).found:
        return None
    return inject_login_secret(
        RegistryLogin(secret=name), {name: load_secret_values(owner, [name])[name].data}
    )


def add_git_login(person: Identity, repository: Repository) -> Repository:
    """Return a repository with the login that a person has for it. A token for one deployment gets none."""
    usable = {} if get_scoped_deployment_id(person) else load_usable_secrets(person).found
    name = next((candidate for candidate in repository.login_secret_names if candidate in usable), None)
    return (
        replace(repository, login=load_secret_values(person, [name])[name].data.strip())
        if name
        else repository
    )


def list_missing_secrets(
    owner: Identity, named: Mapping[str, Collection[str]], name_owners: NameOwners = NO_OWNERS
) -> list[Reason]:
    """Return a reason for each secret that deployments of `owner` do not find. `named` has the names by their path."""
    usable = load_usable_secrets(owner, name_owners)
    return [
        _explain_missing(name, usable, path)
        for path, names in named.items()
        for name in sorted(set(names) - usable.found.keys())
        if not is_generated_secret(name)
    ]


def require_secrets(owner: Identity, ensemble: Ensemble, name_owners: NameOwners = NO_OWNERS) -> None:
    """Raise Refusal if the ensemble names secrets that are missing, or that do not fit their place."""
    used = {name: list_allocation_secrets(spec) for name, spec in ensemble.allocations.items()}
    if not any(used.values()):
        return
    by_path = {f"allocations.{name}": names for name, names in used.items()}
    if lacking := list_missing_secrets(owner, by_path, name_owners):
        raise Refusal(
            "secrets_missing",
            f"{lacking[0].path}: {lacking[0].message}",
            status=409,
            hint=lacking[0].hint,
            reasons=tuple(lacking),
        )
    for allocation, names in used.items():
        values = load_secret_values(
            owner, [name for name in names if not is_generated_secret(name)], name_owners
        )
        for name in list_text_secrets(ensemble.allocations[allocation].workload) & values.keys():
            decode_secret_text(name, values[name].data)
        size = sum(len(value.data) for value in values.values())
        if size > NUMBERS.secrets_of_allocation_max_bytes:
            raise Refusal(
                "secrets_too_large",
                f"the secrets of {allocation} have {size} bytes, "
                f"and at most {NUMBERS.secrets_of_allocation_max_bytes} are possible",
                status=422,
                hint="put large files into a volume",
            )


def seal_secret_values(values: SecretValues, reader: PublicKey) -> bytes:
    """Return the values as bytes that only the holder of a key can read."""
    document = {
        name: [_encode_base64(value.seed), _encode_base64(value.data)] for name, value in values.items()
    }
    return encrypt_for_key(reader, json.dumps(document).encode())


def unseal_secret_values(sealed: bytes) -> dict[str, SecretValue]:
    """Return the values that were sealed for the site or the node of this process. Raises InvalidKeyError."""
    try:
        opened = decrypt_sealed_box(custody.node_key(), sealed)
    except InvalidKeyError:
        opened = decrypt_sealed_box(custody.load_own_key(), sealed)
    document: dict[str, Any] = json.loads(opened)
    return {
        name: SecretValue(base64.b64decode(data), base64.b64decode(seed))
        for name, (seed, data) in document.items()
    }


def _encode_base64(data: bytes) -> str:
    return base64.b64encode(data).decode()


def record_secrets_for_masking(allocation: Allocation, values: SecretValues) -> SecretMasks:
    """Keep the secrets of an allocation that starts, so that its log can hide them. Return everything to hide."""
    with transaction.atomic():
        row = AllocationSecrets.objects.select_for_update().filter(pk=allocation.pk).first()
        # The log of earlier attempts may contain earlier values, so these stay under names of their own.
        before = try_unseal_secret_values(row.sealed) if row is not None else {}
        seeds = {value.seed for value in values.values()}
        earlier = {
            name if EARLIER in name else f"{name}{EARLIER}{value.seed.hex()}": value
            for name, value in before.items()
            if value.seed not in seeds
        }
        kept = dict(list(earlier.items())[-EARLIER_MAX:]) | dict(values)
        sealed = seal_secret_values(kept, custody.node_key().public)
        AllocationSecrets.objects.update_or_create(pk=allocation.pk, defaults={"sealed": sealed})
    return _build_masks(kept.values())


def find_last_attempt_secrets(allocation: Allocation, names: Collection[str]) -> SecretValues | None:
    """Return the secrets that the allocation had in its last attempt; None if one of these names was not there."""
    row = AllocationSecrets.objects.filter(pk=allocation.pk).first()
    stored = try_unseal_secret_values(row.sealed) if row is not None else {}
    return {name: stored[name] for name in names} if stored.keys() >= set(names) else None


def load_secret_masks(allocation: Allocation) -> SecretMasks:
    """Return what the log of an allocation has to hide."""
    if not list_allocation_secrets(allocation.parsed_spec):
        return NO_MASKS
    return load_masks_by_allocation([allocation.pk]).get(allocation.pk, NO_MASKS)


def load_masks_by_allocation(allocations: Collection[str]) -> dict[str, SecretMasks]:
    """Return what to hide for those allocations that have had secrets."""
    rows = AllocationSecrets.objects.filter(pk__in=allocations).values_list("pk", "sealed")
    return {key: _build_masks(try_unseal_secret_values(sealed).values()) for key, sealed in rows}


def try_unseal_secret_values(sealed: bytes | memoryview) -> dict[str, SecretValue]:
    """Return the values of a row; none if it was written for the node where the allocation was before."""
    try:
        return unseal_secret_values(bytes(sealed))
    except InvalidKeyError:
        return {}


def _build_masks(values: Iterable[SecretValue]) -> SecretMasks:
    return SecretMasks(
        tuple(pair for value in values for pair in build_secret_placeholders(value.data, value.seed))
    )
