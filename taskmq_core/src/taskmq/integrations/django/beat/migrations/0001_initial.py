"""Create the tables. Django skips this where django-celery-beat has created them."""

import django.core.validators
import django.db.models.deletion
from django.db import migrations, models

import taskmq.integrations.django.beat.fields


class Migration(migrations.Migration):  # type: ignore[misc]  # Django has no type annotations
    initial = True

    operations = (
        migrations.CreateModel(
            name="ClockedSchedule",
            fields=[
                (
                    "id",
                    models.AutoField(
                        auto_created=True, primary_key=True, serialize=False, verbose_name="ID"
                    ),
                ),
                ("clocked_time", models.DateTimeField(verbose_name="clock time")),
            ],
            options={
                "verbose_name": "clocked",
                "verbose_name_plural": "clocked",
                "ordering": ("clocked_time",),
            },
        ),
        migrations.CreateModel(
            name="CrontabSchedule",
            fields=[
                (
                    "id",
                    models.AutoField(
                        auto_created=True, primary_key=True, serialize=False, verbose_name="ID"
                    ),
                ),
                (
                    "minute",
                    models.CharField(default="*", help_text="0 to 59: 0,30 or */5", max_length=240),
                ),
                (
                    "hour",
                    models.CharField(default="*", help_text="0 to 23: 9 or 8-17", max_length=96),
                ),
                (
                    "day_of_month",
                    models.CharField(default="*", help_text="1 to 31", max_length=124),
                ),
                (
                    "month_of_year",
                    models.CharField(default="*", help_text="1 to 12", max_length=64),
                ),
                (
                    "day_of_week",
                    models.CharField(
                        default="*", help_text="0 (Sunday) to 6, or mon", max_length=64
                    ),
                ),
                (
                    "timezone",
                    taskmq.integrations.django.beat.fields.TimeZoneField(
                        default=taskmq.integrations.django.beat.fields.default_timezone,
                        help_text="Europe/Paris",
                        max_length=63,
                    ),
                ),
            ],
            options={
                "verbose_name": "crontab",
                "ordering": (
                    "month_of_year",
                    "day_of_month",
                    "day_of_week",
                    "hour",
                    "minute",
                    "timezone",
                ),
            },
        ),
        migrations.CreateModel(
            name="IntervalSchedule",
            fields=[
                (
                    "id",
                    models.AutoField(
                        auto_created=True, primary_key=True, serialize=False, verbose_name="ID"
                    ),
                ),
                (
                    "every",
                    models.IntegerField(
                        validators=[django.core.validators.MinValueValidator(1)],
                        verbose_name="number of periods",
                    ),
                ),
                (
                    "period",
                    models.CharField(
                        choices=[
                            ("days", "Days"),
                            ("hours", "Hours"),
                            ("minutes", "Minutes"),
                            ("seconds", "Seconds"),
                            ("microseconds", "Microseconds"),
                        ],
                        max_length=24,
                        verbose_name="interval period",
                    ),
                ),
            ],
            options={
                "verbose_name": "interval",
                "ordering": ("period", "every"),
            },
        ),
        migrations.CreateModel(
            name="PeriodicTasks",
            fields=[
                (
                    "ident",
                    models.SmallIntegerField(
                        default=1, primary_key=True, serialize=False, unique=True
                    ),
                ),
                ("last_update", models.DateTimeField()),
            ],
        ),
        migrations.CreateModel(
            name="SolarSchedule",
            fields=[
                (
                    "id",
                    models.AutoField(
                        auto_created=True, primary_key=True, serialize=False, verbose_name="ID"
                    ),
                ),
                ("event", models.CharField(max_length=24)),
                ("latitude", models.DecimalField(decimal_places=6, max_digits=9)),
                ("longitude", models.DecimalField(decimal_places=6, max_digits=9)),
            ],
            options={
                "unique_together": {("event", "latitude", "longitude")},
            },
        ),
        migrations.CreateModel(
            name="PeriodicTask",
            fields=[
                (
                    "id",
                    models.AutoField(
                        auto_created=True, primary_key=True, serialize=False, verbose_name="ID"
                    ),
                ),
                ("name", models.CharField(max_length=200, unique=True)),
                (
                    "task",
                    models.CharField(
                        help_text="The task's name, such as shop.tasks.report", max_length=200
                    ),
                ),
                ("enabled", models.BooleanField(default=True)),
                ("description", models.TextField(blank=True)),
                (
                    "one_off",
                    models.BooleanField(
                        default=False, help_text="Disable the task after its next run."
                    ),
                ),
                ("start_time", models.DateTimeField(blank=True, null=True)),
                (
                    "expires",
                    models.DateTimeField(
                        blank=True, help_text="No run starts after this time.", null=True
                    ),
                ),
                (
                    "expire_seconds",
                    models.PositiveIntegerField(
                        blank=True,
                        help_text="Drop a run that has waited in its queue for this long.",
                        null=True,
                    ),
                ),
                ("args", models.TextField(blank=True, default="[]", help_text="A JSON array")),
                ("kwargs", models.TextField(blank=True, default="{}", help_text="A JSON object")),
                ("headers", models.TextField(blank=True, default="{}", help_text="A JSON object")),
                ("queue", models.CharField(blank=True, default=None, max_length=200, null=True)),
                ("exchange", models.CharField(blank=True, default=None, max_length=200, null=True)),
                (
                    "routing_key",
                    models.CharField(blank=True, default=None, max_length=200, null=True),
                ),
                (
                    "priority",
                    models.PositiveIntegerField(
                        blank=True,
                        default=None,
                        help_text="0 to 9. The lowest runs first, except on RabbitMQ.",
                        null=True,
                        validators=[django.core.validators.MaxValueValidator(255)],
                    ),
                ),
                ("last_run_at", models.DateTimeField(blank=True, editable=False, null=True)),
                ("total_run_count", models.PositiveIntegerField(default=0, editable=False)),
                ("date_changed", models.DateTimeField(auto_now=True)),
                (
                    "clocked",
                    models.ForeignKey(
                        blank=True,
                        null=True,
                        on_delete=django.db.models.deletion.CASCADE,
                        to="django_celery_beat.clockedschedule",
                    ),
                ),
                (
                    "crontab",
                    models.ForeignKey(
                        blank=True,
                        null=True,
                        on_delete=django.db.models.deletion.CASCADE,
                        to="django_celery_beat.crontabschedule",
                    ),
                ),
                (
                    "interval",
                    models.ForeignKey(
                        blank=True,
                        null=True,
                        on_delete=django.db.models.deletion.CASCADE,
                        to="django_celery_beat.intervalschedule",
                    ),
                ),
                (
                    "solar",
                    models.ForeignKey(
                        blank=True,
                        null=True,
                        on_delete=django.db.models.deletion.CASCADE,
                        to="django_celery_beat.solarschedule",
                    ),
                ),
            ],
        ),
    )
