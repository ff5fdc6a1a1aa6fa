"""Create the tables. Django skips this where django-celery-results has created them."""

from django.conf import settings
from django.db import migrations, models

KEY_LENGTH = getattr(settings, "DJANGO_CELERY_RESULTS_TASK_ID_MAX_LENGTH", 255)


class Migration(migrations.Migration):  # type: ignore[misc]  # Django has no type annotations
    initial = True

    operations = (
        migrations.CreateModel(
            name="ChordCounter",
            fields=[
                (
                    "id",
                    models.AutoField(
                        auto_created=True, primary_key=True, serialize=False, verbose_name="ID"
                    ),
                ),
                ("group_id", models.CharField(max_length=KEY_LENGTH, unique=True)),
                ("count", models.PositiveIntegerField()),
                ("sub_tasks", models.TextField()),
            ],
        ),
        migrations.CreateModel(
            name="GroupResult",
            fields=[
                (
                    "id",
                    models.AutoField(
                        auto_created=True, primary_key=True, serialize=False, verbose_name="ID"
                    ),
                ),
                ("group_id", models.CharField(max_length=KEY_LENGTH, unique=True)),
                ("result", models.TextField(default=None, editable=False, null=True)),
                ("content_type", models.CharField(max_length=128)),
                ("content_encoding", models.CharField(max_length=64)),
                ("date_created", models.DateTimeField(auto_now_add=True)),
                ("date_done", models.DateTimeField(auto_now=True)),
            ],
            options={
                "ordering": ("-date_done",),
                "indexes": [
                    models.Index(fields=["date_created"], name="django_cele_date_cr_bd6c1d_idx"),
                    models.Index(fields=["date_done"], name="django_cele_date_do_caae0e_idx"),
                ],
            },
        ),
        migrations.CreateModel(
            name="TaskResult",
            fields=[
                (
                    "id",
                    models.AutoField(
                        auto_created=True, primary_key=True, serialize=False, verbose_name="ID"
                    ),
                ),
                (
                    "task_id",
                    models.CharField(max_length=KEY_LENGTH, unique=True, verbose_name="task ID"),
                ),
                ("task_name", models.CharField(max_length=KEY_LENGTH, null=True)),
                ("periodic_task_name", models.CharField(max_length=255, null=True)),
                ("status", models.CharField(default="PENDING", max_length=50)),
                ("worker", models.CharField(default=None, max_length=100, null=True)),
                ("task_args", models.TextField(null=True)),
                ("task_kwargs", models.TextField(null=True)),
                ("result", models.TextField(default=None, editable=False, null=True)),
                ("traceback", models.TextField(blank=True, null=True)),
                ("meta", models.TextField(default=None, editable=False, null=True)),
                ("content_type", models.CharField(max_length=128)),
                ("content_encoding", models.CharField(max_length=64)),
                ("date_created", models.DateTimeField(auto_now_add=True)),
                ("date_started", models.DateTimeField(default=None, null=True)),
                ("date_done", models.DateTimeField(auto_now=True)),
            ],
            options={
                "ordering": ("-date_done",),
                "indexes": [
                    models.Index(fields=["task_name"], name="django_cele_task_na_08aec9_idx"),
                    models.Index(fields=["status"], name="django_cele_status_9b6201_idx"),
                    models.Index(fields=["worker"], name="django_cele_worker_d54dd8_idx"),
                    models.Index(fields=["date_created"], name="django_cele_date_cr_f04a50_idx"),
                    models.Index(fields=["date_done"], name="django_cele_date_do_f59aad_idx"),
                    models.Index(
                        fields=["periodic_task_name"], name="django_cele_periodi_1993cf_idx"
                    ),
                ],
            },
        ),
    )
