"""Stores a statement in three columns: its code, its fields, and a copy of its sentence.

The copy serves searches and the released text fields of the API. Rows of earlier releases have only that.
"""

from django.db import models

from capabilities.rules.statements import JsonValue, Statement, load_statement


class StatedEvent(models.Model):
    """A row of a timeline."""

    text = models.TextField(help_text="The event as a sentence.")
    # These may be null, so that SQLite adds them without copying the table.
    code = models.CharField(  # noqa: DJ001
        max_length=64,
        null=True,
        blank=True,
        editable=False,
        help_text="Identifies what happened, for programs. Events of releases before 0.6 have none.",
    )
    fields = models.JSONField(
        null=True,
        blank=True,
        editable=False,
        help_text="The names and figures in the sentence, for programs.",
    )

    class Meta:
        abstract = True

    def __str__(self) -> str:
        return self.text

    @property
    def statement(self) -> Statement:
        """The event with its typed fields."""
        return load_statement(self.code, self.fields, self.text)


class StatedReason(models.Model):
    """A row whose column `reason` explains its state. Write all three columns with `build_reason_columns`."""

    reason: models.Field[str, str]
    reason_code = models.CharField(  # noqa: DJ001
        max_length=64,
        null=True,
        blank=True,
        editable=False,
        help_text="Identifies the reason, for programs. Reasons of releases before 0.6 have none.",
    )
    reason_fields = models.JSONField(
        null=True, blank=True, editable=False, help_text="The names and figures in the reason, for programs."
    )

    class Meta:
        abstract = True

    @property
    def reason_statement(self) -> Statement | None:
        """The reason, or None if the state needs no explanation."""
        return load_reason(self.reason_code, self.reason_fields, self.reason)

    def set_reason(self, reason: Statement | None) -> None:
        """Give this instance a reason. The caller saves it."""
        for column, value in build_reason_columns(reason).items():
            setattr(self, column, value)


def load_reason(code: object, fields: object, text: str) -> Statement | None:
    """Return the statement in the three columns of a reason, or None if they are empty."""
    return load_statement(code, fields, text) if text else None


def build_event_columns(event: Statement) -> dict[str, JsonValue]:
    """Return the column values of a `StatedEvent`."""
    return {"text": event.describe(), "code": event.code, "fields": event.dump()["fields"]}


def build_reason_columns(reason: Statement | None, column: str = "reason") -> dict[str, JsonValue]:
    """Return the column values of a `StatedReason`, or of another reason that is stored in the same way."""
    if reason is None:
        return {column: "", f"{column}_code": None, f"{column}_fields": None}
    return {
        column: reason.describe(),
        f"{column}_code": reason.code,
        f"{column}_fields": reason.dump()["fields"],
    }
