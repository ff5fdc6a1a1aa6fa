"""Random Celery projects on the real Celery, and at both ends of their conversion.

    python -m tests.differential.conversion --projects 4 --seed 7

A project has many scenarios, each in its own source files: a task with its callers
(`task_scenarios`), or a canvas of `make differential` (`canvas_scenarios`). Live workers run them
with native tasks in the Celery app, and after the last step. A scenario that holds the last step
back is counted and removed, so that the others can take it.

CI compares both ends with a recording (test_recorded.py), which ``--record`` replaces.
"""
