"""A job with steps in Chromium: its child, a signal and a sleep."""

from contextlib import closing

from playwright.sync_api import expect
from tests.browser.steps import press

from taskmq.web.demo_shop import make_app
from taskmq.worker import Worker


def test_the_page_takes_a_job_through_its_waits(tmp_path, visit):
    with closing(make_app(f"sqlite:///{tmp_path}/jobs.db")) as app:
        job = app.tasks["shop.fulfil_order"].delay(7)
        Worker(app).run_until_idle()
        page = visit(app)
        page.goto(f"jobs/{job.id}")
        page.get_by_role("row").filter(has_text="report").get_by_role("link").click()
        expect(page.get_by_role("heading", level=1)).to_have_text("shop.sales_report")
        page.go_back()
        expect(page.get_by_label("Name")).to_have_value("approval")
        page.get_by_label("Value (JSON)").fill('"<b>yes</b>"')
        press(page, "Send signal", "Sent the signal approval")
        Worker(app).run_until_idle()
        expect(page.locator("td.step pre").last).to_have_text('"<b>yes</b>"')
        press(page, "Run now", "ready to run")
        Worker(app).run_until_idle()
        assert job.get() == "order 7 shipped, approval: <b>yes</b>"
