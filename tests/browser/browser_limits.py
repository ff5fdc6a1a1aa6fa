"""Overriding a limit and ending a cool-down in Chromium."""

from contextlib import closing

from playwright.sync_api import expect
from tests.browser.steps import press
from tests.engine.admin.limited_app import API_KEY, make_limited


def test_a_key_is_overridden_and_reset(tmp_path, visit):
    site = make_limited(f"sqlite:///{tmp_path}/jobs.db")
    with closing(site.app):
        site.fetch.delay(API_KEY)
        site.work()
        page = visit(site.app)
        page.goto("tasks/ask")
        page.get_by_role("main").get_by_role("link", name="Limits").click()
        page.get_by_label("Key", exact=True).fill("acme")
        page.get_by_label("Rate").fill("50/s")
        press(page, "Set", "is in force")
        expect(page.get_by_role("row").filter(has_text="acme")).to_contain_text("50/s")
        press(page, "Reset", "no override")
        page.get_by_role("link", name="All limits").click()
        press(page, "End cool-down", "Ended the cool-down")
        assert [each.key for each in site.app.limits.list()] == [None] * 3
