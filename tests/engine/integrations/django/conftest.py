"""Django's settings belong to a process, so each test runs a copy of ``project`` in its own."""

import json
import os
import shutil
import sys
from pathlib import Path

import pytest
from tests.launcher import run_command


class Project:
    def __init__(self, folder):
        self.folder = folder
        self.python = sys.executable
        self.settings_module = "settings"
        self.configure()

    def configure(self, **settings):
        (self.folder / "overrides.json").write_text(json.dumps(settings))

    def run(self, *arguments):
        environ = os.environ | {
            "DJANGO_SETTINGS_MODULE": self.settings_module,
            "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1",
        }
        command = [self.python, *arguments]
        return run_command(command, cwd=self.folder, env=environ, preload="taskmq django")

    def manage(self, *arguments):
        done = self.run("manage.py", *arguments)
        assert done.returncode == 0, done.stderr
        return done.stdout

    def pass_cases(self, *modules):
        done = self.run("-m", "pytest", "-q", "--tb=short", "-p", "bootstrap", *modules)
        assert done.returncode == 0, done.stdout + done.stderr


@pytest.fixture
def project(tmp_path):
    return Project(shutil.copytree(Path(__file__).with_name("project"), tmp_path / "project"))
