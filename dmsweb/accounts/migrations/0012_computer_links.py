import django.db.models.deletion
from django.db import migrations, models


class Migration(migrations.Migration):
    dependencies = [
        ("accounts", "0011_credentials_made_with"),
        ("node", "0051_guest_accounts"),
    ]

    operations = [
        migrations.AddField(
            model_name="loginlink",
            name="made_with",
            field=models.CharField(
                blank=True,
                default="",
                editable=False,
                help_text="The key of the API token that has created the credential, if any. Both are revoked together.",
                max_length=64,
                verbose_name="created with token",
            ),
        ),
        migrations.AddField(
            model_name="personinvitation",
            name="computer_link",
            field=models.OneToOneField(
                blank=True,
                editable=False,
                help_text="The link with which a computer can use the invitation in place of a browser, if any.",
                null=True,
                on_delete=django.db.models.deletion.CASCADE,
                related_name="+",
                to="node.invitation",
            ),
        ),
    ]
