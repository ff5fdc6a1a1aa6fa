"""The dashboard in a Django project under gunicorn, from the login to the end of the session."""

import shutil
from pathlib import Path

from playwright.sync_api import expect
from tests.browser.steps import press
from tests.engine.integrations.django import conftest
from tests.engine.integrations.django.test_dashboard import SERVERS, SET_UP, serving


def test_staff_log_in_act_and_return_to_the_login_when_the_session_ends(browser, tmp_path):
    source = Path(conftest.__file__).with_name("project")
    portal = conftest.Project(shutil.copytree(source, tmp_path / "project"))
    portal.settings_module = "portal.settings"
    portal.manage("migrate", "--run-syncdb")
    portal.manage("shell", "-c", SET_UP)
    with serving(portal, SERVERS["wsgi"]) as client, browser.new_context() as context:
        page = context.new_page()
        page.goto(f"{client.base_url}/ops/taskmq/queues")
        page.get_by_label("Username").fill("ada")
        page.get_by_label("Password").fill("secret")
        page.get_by_role("button", name="Log in").click()
        press(page, "Pause", "is paused", row="default")
        expect(page.get_by_role("button", name="Resume")).to_be_visible()
        context.clear_cookies()
        page.mouse.click(0, 0)  # Updates wait while a control has the focus.
        expect(page).to_have_title("Log in | Django site admin")
