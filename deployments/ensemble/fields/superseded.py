"""The results that a person has edited or deleted in the project, before the job continues with a new upload."""

from dataclasses import dataclass

from deployments.ensemble.fields import field_types
from deployments.ensemble.fields.records import Spec, declare_field


@dataclass(frozen=True)
class SupersededSpec(Spec):
    """A file that an upload lacks may be deleted, or may only have stayed at home. This tells the two apart.

    The job may write the paths again, so each version of its results notes the `version` under which it was made.
    """

    WHAT, REQUIRED = "superseded", ("version", "paths")

    version: int = declare_field(
        field_types.number(1, required="the number of this version of the deployment"),
        "the number of this version; the paths apply to the results of the others",
    )
    paths: tuple[str, ...] = declare_field(
        field_types.text_list(required="the paths, such as [out]"),
        "percent-encoded files and folders below `keep_changes`",
    )
