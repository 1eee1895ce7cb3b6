"""Makes the generated secrets that a deployment names, and decides which of them may be shown."""

from dataclasses import dataclass, replace
from datetime import datetime
from functools import cached_property
from secrets import SystemRandom

from capabilities.rules.refusal import Refusal
from deployments.ensemble.model import AllocationSpec, Ensemble
from deployments.ensemble.secrets import list_allocation_secrets, list_ensemble_secrets
from deployments.models import AllocationSecrets, Deployment, Secret
from deployments.rules import states
from deployments.rules.events import EventKind
from deployments.secrets.rules.generated import (
    find_signing_secret_name,
    generate_secret_value,
    generate_signed_token,
    is_generated_secret,
)
from deployments.secrets.services import (
    SecretValue,
    load_secret_values,
    store_secret,
    try_unseal_secret_values,
    unseal_stored_secret,
)
from deployments.services.timeline import record_timeline_event
from deployments.statements.submission import SecretsGenerated
from deployments.versions.selectors import find_readable_ensemble


@dataclass(frozen=True, slots=True)
class GeneratedSecretRow:
    """A generated secret on a page, without its value. `denial` says why it cannot be shown."""

    name: str
    label: str
    denial: str


class GeneratedSecrets:
    """The secrets with generated names that a deployment gets. The caller checks the person's rights."""

    def __init__(self, deployment: Deployment) -> None:
        self._deployment = deployment
        # The secrets of another site's work belong to that site.
        ensemble = None if deployment.site else find_readable_ensemble(deployment.version_id)
        specs = ensemble.allocations.values() if ensemble else ()
        self._names = {name for spec in specs for name in _list_generated_names(spec)}

    def list_rows(self) -> list[GeneratedSecretRow]:
        """Return a row for each secret, with a user's name just before the password of the same id."""
        names = sorted(self._names, key=lambda name: (name.rpartition("_")[2], "USER_" not in name, name))
        labels = [name.rpartition(".")[2] for name in names]
        return [
            GeneratedSecretRow(name, label if labels.count(label) == 1 else name, self._describe_denial(name))
            for name, label in zip(names, labels, strict=True)
        ]

    def reveal_value(self, name: str) -> str:
        """Return the value of one secret. Raises Refusal."""
        if name not in self._names:
            raise Refusal(
                "secret_unreadable",
                f"{self._deployment.name} gets no generated secret {name}",
                status=409,
                hint="give the whole name from the deployment's text, such as generated.shop.PASSWORD_DB",
            )
        if denial := self._describe_denial(name):
            raise Refusal("secret_unreadable", f"{name} cannot be shown: {denial}", status=409)
        return unseal_stored_secret(self._secrets[name].sealed).data.decode()

    def _describe_denial(self, name: str) -> str:
        deployment, secret = self._deployment, self._secrets.get(name)
        if secret is None:
            return "it has been deleted"
        if secret.origin == Secret.Origin.PERSON:
            return "a person has set its value"
        if secret.origin != Secret.Origin.GENERATED:
            return "it is from an earlier release, which did not record who set it; the terminal has it"
        # It has no terminal then, and a successor of the same name may use the password without being shared.
        if not deployment.sleeping and (deployment.stopping or deployment.status not in states.UNFINISHED):
            return "the deployment does not run"
        if name not in self._issued_values:
            return "no container has received it yet"
        if unseal_stored_secret(secret.sealed) not in self._issued_values[name]:
            return "it has been generated anew, and the containers keep the old value until they restart"
        return ""

    @cached_property
    def _secrets(self) -> dict[str, Secret]:
        # One query reads origin and value, so that a concurrent `secrets set` cannot come between them.
        rows = Secret.objects.filter(owner=self._deployment.owner_id, name__in=self._names)
        return {secret.name: secret for secret in rows}

    @cached_property
    def _issued_values(self) -> dict[str, set[SecretValue]]:
        rows = AllocationSecrets.objects.filter(allocation__in=self._deployment.allocations)
        issued: dict[str, set[SecretValue]] = {}
        for row in rows.select_related("allocation"):
            values = try_unseal_secret_values(row.given) if row.given else {}
            for name in values.keys() & _list_generated_names(row.allocation.parsed_spec):
                issued.setdefault(name, set()).add(values[name])
        return issued


def _list_generated_names(spec: AllocationSpec) -> set[str]:
    # No terminal sees the login of a registry or the secrets of a build.
    workload = replace(spec.workload, registry_login=None, build=None)
    return set(filter(is_generated_secret, list_allocation_secrets(replace(spec, workload=workload))))


def generate_missing_secrets(deployment: Deployment, ensemble: Ensemble, now: datetime) -> None:
    """Store the missing ones. Call this in the transaction that stores the version. Raises Refusal."""
    owner, names = deployment.owner, set(filter(is_generated_secret, list_ensemble_secrets(ensemble)))
    if not names:
        return
    names |= set(map(find_signing_secret_name, names)) - {""}
    # A team's secret of the same name does not count: a colleague may have chosen its value.
    missing = names - set(Secret.objects.filter(owner=owner, name__in=names).values_list("name", flat=True))
    for name in sorted(missing, key=find_signing_secret_name):
        if signer := find_signing_secret_name(name):
            value = generate_signed_token(name, load_secret_values(owner, [signer])[signer].data, now)
        else:
            value = generate_secret_value(name, SystemRandom())
        store_secret(name, value.encode(), owner=owner, team=None, by=owner, generated=True)
    if missing:
        record_timeline_event(deployment, EventKind.NOTICE, SecretsGenerated(tuple(sorted(missing))))
