"""Submits work to a site: the options of a request, and the question about its price."""

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from typing import Any, Final, cast

from capabilities.rules.refusal import Refusal
from dmsweb.client import answers
from dmsweb.client.session import SiteSession, suppress_missing_or_forbidden
from node.profile.rules.money import ABOVE_LIMIT
lazy from deployments.ensemble.parse import parse_ensemble

PRICE: Final = "/dms/node/deployment/price"


def require_valid_ensemble(text: str) -> None:
    """Raise Refusal for an invalid ensemble. A site says that sooner than this process can load the parser."""
    parse_ensemble(text).require_ensemble()


def build_machines_field(*, own: bool) -> dict[str, str]:
    """Return the member of a request for `--own-machines`."""
    return {"Machines": "own"} if own else {}


def build_on_field(on: str) -> dict[str, str]:
    """Return the field of a request for `--on`."""
    return {"On": on} if on else {}


@dataclass(frozen=True, slots=True, kw_only=True)
class DeploymentOptions:
    """Where, when and for how long an ensemble may run. `after` is the request's field for the dependencies."""

    name: str = ""
    on: str = ""
    own_machines: bool = False
    after: Mapping[str, object] = field(default_factory=dict)
    queue: bool = False
    queue_s: float | None = None
    deadline_s: float | None = None
    max_runtime_s: float | None = None
    team: str | None = None
    replace: bool = False

    def list_mounts(self) -> list[str]:
        """Return the paths at which the work gets the results of its dependencies."""
        return [entry["Results"] for entry in self._dependencies if entry.get("Results")]

    def list_dependencies(self) -> list[str]:
        """Return the names of the jobs and arrays for which the work waits."""
        return [entry["Name"] for entry in self._dependencies]

    def list_unmounted_dependencies(self) -> list[str]:
        """Return the names of the dependencies whose results a script finds in its project."""
        return [entry["Name"] for entry in self._dependencies if not entry.get("Results")]

    def waits_for(self, job_id: str, name: str) -> bool:
        """Say whether a dependency names this job."""
        return any(entry["Name"] == name or job_id.startswith(entry["Name"]) for entry in self._dependencies)

    @property
    def _dependencies(self) -> list[dict[str, str]]:
        return cast("list[dict[str, str]]", self.after.get("After", []))

    def build_request(self) -> dict[str, object]:
        """Return the fields that are set."""
        fields = {
            "Name": self.name or None,
            "DeadlineSeconds": self.deadline_s,
            "MaxRuntimeSeconds": self.max_runtime_s,
            "Team": self.team,
            "Queue": self.queue or self.queue_s is not None or None,
            "QueueSeconds": self.queue_s,
            "Replace": self.replace or None,
        }
        return {
            **{name: value for name, value in fields.items() if value is not None},
            **build_machines_field(own=self.own_machines),
            **build_on_field(self.on),
            **self.after,
        }


@dataclass(slots=True)
class Submitter:
    """Submits one piece of work. Above the person's price limit it calls `confirm_price`, which raises to decline."""

    session: SiteSession
    confirm_price: Callable[[str], None]
    price_accepted: bool = False
    # Asks the person a question, and returns None if nobody can answer.
    ask: Callable[[str], bool | None] = lambda question: None

    def check_ensemble(self, ensemble: str, options: DeploymentOptions) -> None:
        """Refuse an invalid ensemble, and ask about the price, before files are uploaded."""
        request = {
            "Ensemble": ensemble,
            **build_machines_field(own=options.own_machines),
            **build_on_field(options.on),
        }
        if not self.price_accepted:
            with suppress_missing_or_forbidden():  # some tokens may only deploy
                if reason := self.session.call(PRICE, request).get("Ask"):
                    self.confirm_price(reason)
                    self.price_accepted = True
                return
        require_valid_ensemble(ensemble)

    def call(self, path: str, request: Mapping[str, object]) -> Any:
        """Invoke a behavior that deploys something. If the site refuses the price, ask and invoke it again."""
        try:
            return self.session.call(path, request)
        except Refusal as refusal:
            if refusal.code != ABOVE_LIMIT:
                raise
            if not self.price_accepted:
                self.confirm_price(refusal.detail)
        # Only sites that refuse so know this field.
        return self.session.call(path, {**request, "Agreed": True})

    def submit_array(
        self, request: Mapping[str, object], array_fields: Mapping[str, object]
    ) -> answers.ArrayView:
        """Submit the request for one deployment as an array, and return that. Its tasks always use the queue."""
        request = {**{name: value for name, value in request.items() if name != "Queue"}, **array_fields}
        response: answers.ArrayResponse = self.call("/dms/node/deployment/array/new", request)
        array = response["Array"]
        if "Continues" in request:
            self.session.output.log(
                f"continuing {array['Name']} ({array['ID'][:8]}): its unfinished tasks run today's code with the "
                "results that they have; --no-resume starts over"
            )
        return array
