"""Importing this module does in a child process what ``manage.py`` does before a command."""

import django
from django.core.checks import run_checks

django.setup()
run_checks()  # They import the URLconf, and so the tasks that views define.
