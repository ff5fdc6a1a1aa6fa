"""Options and compositions that are correct, and the types of their results. See ``api.py``."""

import datetime
import os
from typing import Any

from typing_extensions import assert_type

from taskmq import (
    App,
    Call,
    Config,
    JobState,
    Rate,
    Result,
    ResultError,
    StoreWrapper,
    Task,
    TaskContext,
    Transport,
    task,
)
from taskmq.compat.singleton import Singleton
from taskmq.hooks import WorkerHook
from taskmq.streams import Streams
from taskmq.testing import TransportWrapper
from taskmq.worker import Worker, WorkerReport
from taskmq.workflow import Chain, Group, GroupResult, chain, chord, group

app = App(Config(pool=os.environ["POOL"], encryption_keys=[b"key", "key"]))
assert_type(app.config.encryption_keys[0], str)


def clean_up(task: Task[..., Any], ctx: TaskContext, error: Exception) -> None: ...


async def audit(task: Task[..., Any], ctx: TaskContext, state: JobState) -> None: ...


@app.task(on_failure=clean_up, after_return=audit, before_start=lambda task, ctx: ctx.id)
def add(x: int, y: int) -> int:
    return x + y


@task(retry="default", timeout="5m", expires=datetime.timedelta(1), serializer="json")
async def send(to: str) -> str:
    return to


@app.task(base=Singleton, unique_on=["shop"], lock_expiry=60)
def reindex(shop: int) -> None: ...


@task(bind=True, base=Singleton, raise_on_duplicate=True)
def rebuild(self: Task[..., Any], shop: int) -> None: ...


def from_settings(shared: dict[str, Any], rate: Rate) -> None:
    app.task(**shared)(add.run).delay(1, 2)
    app.task(throws=[KeyError, OSError], rate_limit=rate, router={"mail.*": "mail"})
    task(throws=KeyError, queue=None, base=None)
    add.call(1, 2).options(**shared)
    Streams(app).subscribe("orders", group="billing", name="bill", retry="default")


assert_type(reindex.delay(1), Result[None])
assert_type(rebuild.delay(1), Result[None])
add.call(1, 2).options(after=[add.delay(1, 2), send.delay("ann"), "id"], unique=False)
add.call(1, 2).options(after=add.delay(1, 2), eta="5m", headers={"tenant": 7})

urgent = add.options(queue="fast").options(priority=9)
assert_type(urgent.delay(1, y=2), Result[int])
assert_type(send.options(eta=5).call("ann"), Call[str])
urgent.delay("1", 2)  # E: arg-type | reportArgumentType
add.options(countdown=5)  # E: call-arg | reportCallIssue
urgent.options(priority="high")  # E: arg-type | reportArgumentType


# -- chains, groups and chords -------------------------------------------------------------------

assert_type(chain(send.call("ann"), add.call(1, 2)).submit(), Result[int])
assert_type(chain([send.call("ann")], add.partial(2)).submit().get(), int)
assert_type(chain(add.call(1, 2), chain(send.call("ann"))).submit().get(), str)
assert_type(chain(send.call("ann"), group(add.call(1, 2))).submit().get(), list[int])
assert_type(group(add.call(1, 2), add.partial(3)).submit(), GroupResult[int])
assert_type(group([send.call("ann")]).submit()[0], Result[str])
assert_type(group(add.call(1, 2)).submit().get(propagate=False), list[int | ResultError])
assert_type(group(add.call(1, 2), send.call("ann")).submit().get(), list[Any])
assert_type(group(chain(add.call(1, 2)), add.call(1, 2)).submit().get(), list[Any])
assert_type(chord([add.call(1, 2)], send.partial()).submit().get(), str)


def without_type_parameters(calls: list[Call[Any]]) -> tuple[Chain, Chain, Group, GroupResult]:
    assert_type(chain(calls).submit(), Result[Any] | GroupResult)
    chain(*calls).submit().get()
    add.call(1, 2).options(after=group(calls).submit())
    return chain(add.call(1, 2)), chain(), group(*calls), group(add.call(1, 2)).submit()


async def main() -> None:
    assert_type(await urgent.adelay(1, 2), Result[int])
    assert_type(await (await group(send.call("ann")).asubmit()).aget(), list[str])
    assert_type(await chain(add.call(1, 2)).asubmit(), Result[int])


# -- hooks and wrappers --------------------------------------------------------------------------


class Summary(WorkerHook):
    def on_stop(self, worker: Worker, report: WorkerReport) -> None: ...


WorkerHook().on_stop(Worker(app), "report")  # E: arg-type | reportArgumentType


class Counting(TransportWrapper):
    def purge(self, queue: str) -> int:
        return super().purge(queue)


stores: list[Transport] = [StoreWrapper(app.transport), Counting(app.transport)]
