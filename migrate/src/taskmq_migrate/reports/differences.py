"""What a project does differently after the last step."""

__all__ = ["AFTER_LAST_STEP", "AROUND_THE_PROJECT"]

AFTER_LAST_STEP = (
    "A task that Celery would lose with its worker runs again from the start, unless it had "
    "acks_late=False.",
    "A SIGTERM to all of a worker's processes lets its tasks finish. SIGHUP ends a worker at once.",
    "When a task's process dies, on_failure is called. task_failure is sent once for each failure.",
    "A retry gets the arguments as they were sent, without the task's changes to them.",
    "A chord fails as soon as a member fails, with that member's exception. A chain fails if a "
    "step expires.",
    "Every job has a state, also with ignore_result. An id can be revoked only once it is sent.",
    "On Redis, each priority from 0 to 9 has its own rank; Celery has four.",
    "A crontab time that the clocks skip runs at the end of the gap, and an hourly one runs in "
    "both repeated hours.",
    "Some mistakes show at another time or not at all: a step's wrong arguments, a soft limit "
    "above the hard one, get() in a task, an undeclared queue, a set or dataclass as a value.",
    "A failed job keeps its arguments in the store until result_expires, also without a backend.",
    "With eager propagation, retries and on_failure run before the error is raised.",
)
"""`make last-step` finds these."""

AROUND_THE_PROJECT = (
    "Results are in the job store. A process that still runs the old code, or another service, "
    "sees a converted producer's tasks as PENDING.",
    "Handlers that installed libraries connect to Celery's task signals are not called for native "
    "jobs. A worker names them at its start.",
    "print() in a task goes to standard output, not to logging. Progress is read from the result, "
    "not from a TaskResult row.",
    "A type that a library has registered with kombu needs app.register_codec.",
    "Eager mode keeps every job and its result in memory. In production, run a worker instead.",
    "taskmq web has its own pages and JSON API. Links and scripts for Flower's need changing.",
)
"""What other processes, libraries and tools see."""
