"""Moving a job in Chromium, and the live counts of the Jobs page."""

from contextlib import closing

from playwright.sync_api import expect
from tests.browser.steps import press

from taskmq.web.demo_shop import make_app


def test_a_moved_job_changes_its_tab(tmp_path, visit):
    with closing(make_app(f"sqlite:///{tmp_path}/jobs.db")) as app:
        job, page = app.tasks["shop.ask_for_review"].delay(7), visit(app)
        page.goto(f"jobs/{job.id}")
        page.get_by_label("New delay or time").fill("15m")
        press(page, "Reschedule", "The job is due in")
        page.goto("jobs")
        page.get_by_role("link", name="Delayed 1").click()
        expect(page.get_by_role("row").filter(has_text="order=7")).to_contain_text("due in")
        assert job.reschedule(0)
        expect(page.get_by_role("link", name="Ready 1")).to_be_visible()
