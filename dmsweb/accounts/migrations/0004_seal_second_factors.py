from typing import Any

from django.db import migrations

from dmsweb.accounts.login.adapters import (SEALED, FactorAdapter)


def seal(apps: Any, schema_editor: Any) -> None:
    """Seal what earlier releases have kept in clear."""
    rows = apps.get_model("mfa", "Authenticator").objects.using(schema_editor.connection.alias)
    sealing = FactorAdapter()

    def sealed(text: str) -> str:
        return text if text.startswith(SEALED) else sealing.encrypt(text)

    for row in rows.filter(type__in=["totp", "recovery_codes"]):
        row.data |= {name: sealed(row.data[name]) for name in ("secret", "seed") if name in row.data}
        if "migrated_codes" in row.data:
            row.data["migrated_codes"] = [sealed(code) for code in row.data["migrated_codes"]]
        row.save(update_fields=["data"])


class Migration(migrations.Migration):
    dependencies = [("accounts", "0003_invitations"), ("mfa", "0003_authenticator_type_uniq")]

    operations = [migrations.RunPython(seal, migrations.RunPython.noop)]
