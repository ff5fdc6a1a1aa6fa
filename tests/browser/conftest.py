"""Fixtures of the browser tests.

`make test-web` runs the files browser_*.py. Their names keep them out of other test runs, which
lack Playwright but load this file.
"""

import os
import shutil
import socket
import threading
from contextlib import ExitStack, closing

import pytest
import uvicorn
from starlette.applications import Starlette
from starlette.routing import Mount
from tests.engine.web.shop import make_shop

from taskmq.web import create_app

FLAGS = ["--disable-background-networking", "--disable-component-update", "--disable-quic"]


@pytest.fixture(scope="module")
def browser():
    from playwright.sync_api import expect, sync_playwright

    expect.set_options(timeout=30_000)
    program = os.environ.get("CHROMIUM") or shutil.which("chromium")
    assert program, "install Chromium, or set CHROMIUM to its path"
    with (
        sync_playwright() as playwright,
        playwright.chromium.launch(executable_path=program, args=FLAGS) as launched,
    ):
        yield launched


@pytest.fixture(params=["sqlite", "redis"])
def shop(request, tmp_path):
    is_redis = request.param == "redis"
    made = make_shop(
        request.getfixturevalue("redis_url") if is_redis else f"sqlite:///{tmp_path}/j"
    )
    with closing(made.app):
        yield made


@pytest.fixture
def visit(browser):
    """Opens a dashboard mounted under a prefix. Script errors, CSP violations and alerts fail."""
    problems = []

    def on_dialog(dialog):
        if dialog.type != "confirm":
            problems.append(dialog.message)
        dialog.accept()

    def opened(app, **options):
        dashboard = create_app(app, **options)
        stack.callback(dashboard.state.sampler.stop)
        site = Starlette(routes=[Mount("/ops", dashboard)])
        server = uvicorn.Server(uvicorn.Config(site, log_level="error", ws="none"))
        listener = stack.enter_context(socket.create_server(("127.0.0.1", 0)))
        base = f"http://127.0.0.1:{listener.getsockname()[1]}/ops/"
        thread = threading.Thread(target=server.run, args=([listener],))
        thread.start()
        stack.callback(thread.join)
        stack.callback(setattr, server, "should_exit", True)
        page = stack.enter_context(browser.new_context(base_url=base)).new_page()
        page.on("dialog", on_dialog)
        page.on("pageerror", problems.append)
        page.on("console", lambda line: "Security" in line.text and problems.append(line.text))
        page.goto("./")
        return page

    with ExitStack() as stack:
        yield opened
    assert problems == []
