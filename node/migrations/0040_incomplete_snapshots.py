from django.db import migrations, models


class Migration(migrations.Migration):
    dependencies = [("node", "0039_release_0_4")]

    operations = [
        migrations.AddField(
            model_name="snapshot",
            name="incomplete",
            field=models.TextField(
                blank=True, db_default="", default="", help_text="Why it has no dump of the latest writes."
            ),
        ),
    ]
