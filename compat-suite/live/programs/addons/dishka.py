"""A dependency is injected into each run of a task, and closed however the run ends."""

from collections.abc import Iterator

import common
import scenario
from dishka import FromDishka, Provider, Scope, make_container, provide
from dishka.integrations.celery import DishkaTask, setup_dishka

from celery import Celery


class Session:
    task = None


class Sessions(Provider):
    @provide(scope=Scope.REQUEST)
    def session(self) -> Iterator[Session]:
        session = Session()
        error = yield session
        common.note(session.task, type(error).__name__)


def body(self, number, session: FromDishka[Session]):
    session.task = self.name
    return scenario.work(self, number)


app = Celery("site", task_cls=DishkaTask, **common.URLS)
setup_dishka(make_container(Sessions()), app)
for name in scenario.NAMES:
    app.task(name=name, bind=True)(body)


def main():
    return {**scenario.run(app), "closed sessions": common.notes()}
