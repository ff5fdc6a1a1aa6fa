"""What ``celery doctor`` says of an app's environment and queues."""

import pytest

from celery._bridge.control.doctor import examine


@pytest.mark.parametrize(
    ("requirement", "named"),
    [
        ("celery<5.5", "plugin requires celery<5.5"),
        ("Celery[redis] (==5.4.0)", "plugin requires celery==5.4.0"),
        ("celery>=5.7; extra == 'jobs'", "plugin[jobs] requires celery>=5.7"),
        ("celery<5; python_version < '3'", None),
        ("celery==5.6.3", None),
        ("celery-batches<0.1", None),
        ("celery >= five", None),
    ],
)
def test_a_package_that_would_put_celery_back_is_named(
    app, tmp_path, monkeypatch, requirement, named
):
    metadata = tmp_path / "plugin-1.dist-info" / "METADATA"
    metadata.parent.mkdir()
    metadata.write_text(
        f"Name: plugin\nVersion: 1\nProvides-Extra: jobs\nRequires-Dist: {requirement}\n"
    )
    monkeypatch.syspath_prepend(tmp_path)
    found = [each.text.split(",")[0] for each in examine(app) if each.text.startswith("plugin")]
    assert found == ([named] if named else [])


def test_routed_queues_are_listed(app):
    app.conf.task_routes = [{"mail.*": "mail"}, lambda name, *_, **__: {"queue": "computed"}]
    app.conf.beat_schedule = {"a": {"task": "t.add", "schedule": 5, "options": {"queue": "beat"}}}
    app.task(name="report", queue="reports")(lambda: None)
    listed = [each.subject for each in examine(app) if each.subject.startswith("queue ")]
    assert listed == [f"queue {each}" for each in ("beat", "celery", "computed", "mail", "reports")]
