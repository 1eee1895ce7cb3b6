"""What may stand in the audit log of what was asked for."""

import json

from capabilities.audit.rules import REMOVED, redact_secrets


def test_workload_is_redacted_except_for_variable_names() -> None:
    execution = {"environment": ["DB_PASSWORD=hunter2"], "cmd": ["run", "--key=hunter2"]}
    ensemble = {"V1": {"allocations": {"a": {"execution": execution}}, "scripts": {"s": "aHVudGVyMg=="}}}
    commit = {"EnsembleID": "abc", "Name": "web", "Ensemble": ensemble}
    assert redact_secrets(commit) == {"EnsembleID": "abc", "Name": "web", "Ensemble": REMOVED}
    # The same on its way to another site, signed and as text.
    assert redact_secrets({"Dest": "lab", "Payload": commit})["Payload"]["Ensemble"] == REMOVED
    assert redact_secrets({"Envelope": json.dumps({"msg": commit})}) == {"Envelope": REMOVED}
    assert redact_secrets({"Env": {"DB": "hunter2"}, "Environment": ["A=hunter2=", "B"]}) == {
        "Env": ["DB"],
        "Environment": ["A", "B"],
    }


def test_fields_that_only_resemble_secrets_are_not_redacted() -> None:
    kept = {"EnsembleID": "abc", "environment": "production", "Reason": "new disks", "Count": 2}
    assert redact_secrets(kept) == kept


def test_password_is_removed_from_urls() -> None:
    given = {"url": "https://bob:S3cr3t@logs.example.org/dms", "Note": "see http://host:80/a@b"}
    assert redact_secrets(given) == {
        "url": f"https://bob:{REMOVED}@logs.example.org/dms",
        "Note": "see http://host:80/a@b",
    }
