"""The JSON Schema of an ensemble file, with which editors complete keys and show their help.

It describes the current form as people write it. `parse` decides what is accepted: it also knows older forms, and rules
between members that a schema cannot express.
"""

from copy import deepcopy

from deployments.ensemble.model import Ensemble, SupervisorSpec
from deployments.ensemble.schema_fragments import Schema


def ensemble_schema() -> Schema:
    """Return the JSON Schema (draft 2020-12) of an ensemble file."""
    schema = {
        "$schema": "https://json-schema.org/draft/2020-12/schema",
        "title": "Ensemble",
        **Ensemble.build_schema("what shall run, where, and under which constraints"),
        "$defs": {"supervisor": SupervisorSpec.build_schema("a supervision tree")},
    }
    # The caller gets a copy, because the readers know their members by the same tables.
    return deepcopy(schema)
