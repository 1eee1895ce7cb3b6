from django.db import migrations, models


class Migration(migrations.Migration):
    dependencies = [("capabilities", "0007_audit_changes")]

    operations = [
        migrations.AddField(
            model_name="anchor",
            name="brought_by",
            field=models.CharField(
                blank=True,
                default="",
                editable=False,
                help_text="Who brought a revocation whose issuer was not known here.",
                max_length=160,
            ),
        ),
        migrations.AddIndex(
            model_name="anchor", index=models.Index(fields=["created_at"], name="anchor_newest")
        ),
        migrations.AddIndex(
            model_name="anchor",
            index=models.Index(
                condition=models.Q(("brought_by", ""), _negated=True),
                fields=["brought_by"],
                name="anchor_brought",
            ),
        ),
    ]
