"""`CeleryIntegration` becomes `TaskmqIntegration`, or is marked."""

import pytest
from tests.migrate.tools import migrate

OLD = "from sentry_sdk.integrations.celery import CeleryIntegration"
NEW = "from taskmq.integrations.sentry import TaskmqIntegration"


@pytest.mark.parametrize(
    ("before", "after"),
    [
        (f"{OLD}\n\nx = [CeleryIntegration()]\n", f"{NEW}\n\nx = [TaskmqIntegration()]\n"),
        (f"{OLD} as C\n\noff = [C]\n", f"{NEW}\n\noff = [TaskmqIntegration]\n"),
        (
            f"{OLD}\n\nCeleryIntegration(on, monitor_beat_tasks=False, exclude_beat_tasks=[])\n",
            f"{NEW}\n\nTaskmqIntegration(propagate_traces=on)\n",
        ),
        (
            f"if DSN:\n    {OLD}\n\n    init([CeleryIntegration()])\n",
            f"if DSN:\n    {NEW}\n\n    init([TaskmqIntegration()])\n",
        ),
        (
            "from sentry_sdk.integrations import celery\n\ncelery.CeleryIntegration()\n",
            f"{NEW}\n\nTaskmqIntegration()\n",
        ),
    ],
)
def test_the_integration_is_replaced(before, after):
    assert migrate({"settings.py": before}, to="native").text == after


@pytest.mark.parametrize(
    "use",
    [
        "CeleryIntegration(monitor_beat_tasks=True)",
        "CeleryIntegration(True, enabled)",
        "CeleryIntegration(**options)",
        "class Own(CeleryIntegration): ...",
    ],
)
def test_what_has_no_counterpart_is_marked(use):
    text = migrate({"settings.py": f"{OLD}\n\n{use}\n"}, to="native").text
    assert "TODO(taskmq-migrate TMQ182)" in text
    assert text.endswith(f"{use}\n")
