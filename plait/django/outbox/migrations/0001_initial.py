"""Creates the tables of the outbox and the inbox."""

from django.db import migrations, models


class Migration(migrations.Migration):  # type: ignore[misc]  # Django has no annotations
    initial = True

    operations = (
        migrations.CreateModel(
            name="OutboxName",
            fields=[
                ("id", models.IntegerField(primary_key=True, serialize=False)),
                ("name", models.TextField()),
            ],
            options={
                "db_table": "plait_outbox_name",
            },
        ),
        migrations.CreateModel(
            name="InboxRow",
            fields=[
                ("id", models.TextField(primary_key=True, serialize=False)),
                ("expires_ms", models.BigIntegerField()),
            ],
            options={
                "db_table": "plait_inbox",
                "indexes": [models.Index(fields=["expires_ms"], name="plait_inbox_expiry")],
            },
        ),
        migrations.CreateModel(
            name="OutboxRow",
            fields=[
                ("id", models.BigAutoField(primary_key=True, serialize=False)),
                ("created_us", models.BigIntegerField()),
                ("destination", models.TextField()),
                ("key", models.BinaryField(null=True)),
                ("value", models.BinaryField(null=True)),
                ("headers", models.BinaryField()),
                ("key_hash", models.BigIntegerField(null=True)),
                ("held_ms", models.BigIntegerField(null=True)),
                ("error", models.TextField(null=True)),
            ],
            options={
                "db_table": "plait_outbox",
                "indexes": [
                    models.Index(
                        condition=models.Q(("held_ms__isnull", True)),
                        fields=["destination", "id"],
                        name="plait_outbox_pending",
                    ),
                    models.Index(
                        condition=models.Q(("held_ms__isnull", False)),
                        fields=["key_hash", "id"],
                        name="plait_outbox_held",
                    ),
                ],
            },
        ),
    )
