"""Frozen dataclasses that read, store and describe themselves. Each member is declared once, with its form."""

from collections.abc import Callable, Collection, Mapping
from dataclasses import dataclass, field, fields, replace
from functools import cache
from typing import Any, ClassVar, Final, Self

from deployments.ensemble import schema_fragments
from deployments.ensemble.fields.reader import FieldReader, MapShape

DOCKER: Final = "docker"


def to_json_value(value: object) -> Any:
    """Return the value of a member as JSON has it."""
    if isinstance(value, Record):
        return value.document()
    if isinstance(value, Mapping):
        return {name: to_json_value(item) for name, item in value.items()}
    return [to_json_value(item) for item in value] if isinstance(value, tuple) else value


@dataclass(frozen=True)
class FieldType[Value]:
    """A kind of value, such as a list of texts.

    `read` takes a member from what a person has written, and reports its faults. `load` takes it from a stored
    document, and raises TypeError for another kind of value. `dump` makes that of a stored document.
    """

    schema: schema_fragments.Schema
    default: Value
    read: Callable[[FieldReader, str], Value]
    load: Callable[[object], Value]
    dump: Callable[[Value], object] = to_json_value


@dataclass(frozen=True, slots=True, kw_only=True)
class FieldDeclaration:
    """The declaration of one member of a record. `member` explains the fields."""

    form: FieldType[Any]
    about: str
    key: str
    of: Collection[str]
    feature: str
    engine: str
    as_in_compose: bool
    always: bool
    stored: bool
    attribute: str = ""


def declare_field[Value](
    form: FieldType[Value],
    about: str = "",
    *,
    key: str = "",
    stored: bool = True,
    of: Collection[str] = (DOCKER,),
    feature: str = "",
    engine: str = "",
    as_in_compose: bool = False,
    always: bool = False,
) -> Value:
    """Declare a member of a record. A document has it if it differs from its default, or `always`.

    `key` is its name there, if that is not the attribute's. One that is not `stored` is only in what people write.

    The other options are for a workload. `of`: the types of execution that know the member. `feature`: what a bid
    request names if the member is used, so that a site that would ignore it declines. `engine`: the place in Docker's
    document of a container that takes its value as it is. `as_in_compose`: a service has the same member.
    """
    declaration = FieldDeclaration(
        form=form,
        about=about,
        key=key,
        stored=stored,
        of=of,
        feature=feature,
        engine=engine,
        as_in_compose=as_in_compose,
        always=always,
    )
    if isinstance(form.default, dict):
        return field(default_factory=type(form.default), metadata={FieldDeclaration: declaration})
    return field(default=form.default, metadata={FieldDeclaration: declaration})


def declare_engine_option[Value](form: FieldType[Value], about: str, *, engine: str, feature: str) -> Value:
    """Declare an option that goes from a compose file to the engine unchanged. It needs no code anywhere else."""
    return declare_field(form, about, feature=feature, engine=engine, as_in_compose=True)


@dataclass(frozen=True)
class Record:
    """A map of an ensemble. Errors call it `WHAT`. `OLDER`, `HINTS` and `TOLERATED` are those of its `MapShape`.

    A `LENIENT` one loads a document that has further members, or null ones.
    """

    WHAT: ClassVar[str] = ""
    REQUIRED: ClassVar[tuple[str, ...]] = ()
    OLDER: ClassVar[Mapping[str, str]] = {}
    HINTS: ClassVar[Mapping[str, str]] = {}
    TOLERATED: ClassVar[frozenset[str]] = frozenset()
    LENIENT: ClassVar[bool] = False

    @classmethod
    @cache
    def get_declared_fields(cls) -> Mapping[str, FieldDeclaration]:
        """Return its members by their keys."""
        declared = (
            replace(dataclass_field.metadata[FieldDeclaration], attribute=dataclass_field.name)
            for dataclass_field in fields(cls)
            if dataclass_field.metadata
        )
        return {declaration.key or declaration.attribute: declaration for declaration in declared}

    @classmethod
    def build_property_schemas(cls) -> schema_fragments.Schema:
        """Return the JSON Schema of each member."""
        return {
            key: declared.form.schema | ({"description": declared.about} if declared.about else {})
            for key, declared in cls.get_declared_fields().items()
            if declared.form.schema
        }

    @classmethod
    def build_schema(cls, about: str = "") -> schema_fragments.Schema:
        """Return its JSON Schema."""
        return schema_fragments.build_object_schema(
            cls.build_property_schemas(), about or cls.WHAT, *cls.REQUIRED
        )

    @classmethod
    @cache
    def get_shape(cls) -> MapShape:
        """Return the members that people may write."""
        known = cls.build_property_schemas().keys()
        return MapShape(cls.WHAT, known, cls.OLDER, hints=cls.HINTS, tolerated=cls.TOLERATED)

    @classmethod
    def read(cls, reader: FieldReader, /, *, without: Collection[str] = (), **overrides: object) -> Self:
        """Return the record that a person has written, and report its faults.

        The caller has read the attributes that are `overrides`, and reads those `without` later.
        """
        present = reader.shape.known & {*reader.items, *cls.REQUIRED}.difference(without)
        values = {
            declared.attribute: declared.form.read(reader, key)
            for key, declared in cls.get_declared_fields().items()
            if key in present and declared.attribute not in overrides
        }
        return cls(**values, **overrides).check_and_normalize(reader)

    def check_and_normalize(self, reader: FieldReader) -> Self:
        """Report the faults between its members, and return it in one form for all ways to write it."""
        return self

    @classmethod
    def load(cls, document: object, /, **overrides: object) -> Self:
        """Return the record of a stored document. Raise TypeError for another document."""
        declarations = cls.get_declared_fields()
        if not isinstance(document, Mapping):
            raise TypeError(f"this is not {cls.WHAT}")
        if cls.LENIENT:
            document = {
                key: value for key, value in document.items() if key in declarations and value is not None
            }
        if not document.keys() <= declarations.keys() or (
            cls.LENIENT and not document.keys() >= {*cls.REQUIRED}
        ):
            raise TypeError(f"this is not {cls.WHAT}")
        values = {
            declarations[key].attribute: declarations[key].form.load(value) for key, value in document.items()
        }
        return cls(**values, **overrides)

    def document(self) -> dict[str, Any]:
        """Return the JSON object that is stored, and that travels to other sites."""
        return {
            key: declared.form.dump(value)
            for key, declared in self.get_declared_fields().items()
            if declared.stored
            and ((value := getattr(self, declared.attribute)) != declared.form.default or declared.always)
        }


@dataclass(frozen=True)
class Spec(Record):
    """A map of an ensemble around its workloads."""

    LENIENT = True
