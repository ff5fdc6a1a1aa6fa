"""Run the scenario through a beat scheduler."""

import common
import scenario

from celery import chain


def define_tasks(app):
    scenario.define_tasks(app)

    @app.task(name="start_chain")
    def start_chain(number):
        first, second, last = (app.tasks[name] for name in ("first", "second", "last"))
        chain(first.s(number), second.s(), last.s()).delay()


def run(app, scheduler, add_entry):
    """`add_entry(name)` schedules one call of a task while beat runs."""

    def send(signature):
        is_chain = signature.subtask_type == "chain"
        add_entry("start_chain" if is_chain else signature.task)
        return app.AsyncResult(scenario.started("last" if is_chain else signature.task))

    beat = common.start("beat", "-S", scheduler, "--max-interval=1")
    seen = scenario.run(app, send=send)
    common.stop(beat)
    return {**seen, "beat's exit status": beat.returncode}
