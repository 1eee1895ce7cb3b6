"""The base class of every behavior's request and response.

The original mixes Go capitals and snake case. A model emits exactly the alias it declares and accepts any spelling of
it that differs only in case and underscores (`EnsembleID`, `ensemble_id`, `ensembleid`). Go writes null for a
list or map that was never set, so null stands for the default of a member.
"""

from functools import cache
from typing import Any, get_args

from pydantic import AliasChoices, BaseModel, ConfigDict, Field, model_validator


def _normalize_field_name(name: str) -> str:
    return name.replace("_", "").replace("-", "").lower()


@cache
def _index_fields(kind: type[BaseModel]) -> tuple[dict[str, str], set[str]]:
    """Return the name of each member by its spellings, and the members whose default stands in for null."""
    field_by_spelling, defaulted = dict[str, str](), set[str]()
    for name, field in kind.model_fields.items():
        target = field.alias or name
        others = field.validation_alias.choices if isinstance(field.validation_alias, AliasChoices) else ()
        field_by_spelling |= {
            _normalize_field_name(str(spelling)): target for spelling in (name, target, *others)
        }
        if not field.is_required() and type(None) not in get_args(field.annotation):
            defaulted.add(target)
    return field_by_spelling, defaulted


class Message(BaseModel):
    """A request or response of a behavior. Unknown members are refused with their name."""

    # `defer_build`: a process uses only a few of some two hundred models, so each is built when it is first used.
    model_config = ConfigDict(populate_by_name=True, extra="forbid", validate_default=False, defer_build=True)

    @model_validator(mode="before")
    @classmethod
    def _accept_spellings(cls, data: Any) -> Any:
        if not isinstance(data, dict):
            return data
        field_by_spelling, defaulted = _index_fields(cls)
        normalized = {
            field_by_spelling.get(_normalize_field_name(str(key)), key): value for key, value in data.items()
        }
        return {key: value for key, value in normalized.items() if value is not None or key not in defaulted}

    def wire(self) -> dict[str, Any]:
        """Return the JSON object that goes over the wire, under the original's names."""
        return self.model_dump(mode="json", by_alias=True, exclude_none=True)


class Empty(Message):
    """A request without fields."""


class OnNode(Message):
    """A request about one node of the site. The dispatcher passes the handler a call on that node."""

    node: str = Field(
        "",
        alias="Node",
        max_length=160,
        description="A node of this site by name, id, peer id or DID. Empty: the host node.",
    )
