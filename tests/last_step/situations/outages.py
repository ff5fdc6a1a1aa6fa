"""The broker is down, hangs, restarts or loses its data."""

import time

from tests.last_step.situation import situation

SENDS = """
    from kombu.exceptions import OperationalError

    def attempt(value):
        try:
            echo.delay(value)
        except OperationalError:
            return "OperationalError"
        except Exception as error:
            return type(error).__name__
        return "sent"

    def send_later(value, seconds):
        return echo.apply_async([value], countdown=seconds).id

    def send_canvases():
        return [
            chain(block.si(), echo.si("chain")).delay().id,
            # taskmq-migrate: ignore[TMQ130]
            chord([block.si(), echo.si("member")], echo.si("body")).delay().id,
        ]
"""


@situation(SENDS, backend=False)
def broker_down_when_sending(site):
    site.call("attempt", "before")
    site.redis.stop()
    found = {"during": site.call("attempt", "during")}
    site.redis.start()
    found["after"] = site.call("attempt", "after")
    site.start()
    return found | {"ran": sorted(site.notes("echo", 3, 4))}


@situation(SENDS)
def broker_down_when_the_worker_starts(site):
    site.call("send_echo", "queued")
    site.redis.stop()
    worker = site.start(wait=False)
    time.sleep(10)
    site.redis.start()
    return {"ran": site.notes("echo", 1, 40), "exit code": worker.poll()}


@situation(SENDS, worker="-c 4")
def broker_restarts_under_load(site):
    worker = site.start()
    ids = [site.call("send_block"), *site.call("send_canvases")]
    site.notes("begun", 3)
    site.notes("echo", 1)
    time.sleep(1)  # Celery 5.7.0 exits if it holds an unacknowledged message at the outage.
    site.redis.stop()
    time.sleep(3)
    site.redis.start()
    ids.append(site.call("send_later", "after", 2))
    site.open_gate()
    return {
        "outcomes": [site.call("outcome", each, 60) for each in ids],
        "ran": sorted(set(site.notes("echo"))),
        "starts": len(site.notes("begun")),
        "exit code": worker.poll(),
    }


@situation(SENDS, backend=False)
def task_ends_during_an_outage(site):
    worker = site.start()
    site.call("send_block")
    site.notes("begun", 1)
    site.redis.stop()
    site.open_gate()
    time.sleep(5)
    site.redis.start()
    site.call("send_echo", "after")
    ran = site.notes("echo", 1, 60)
    return {"ran": ran, "starts": len(site.notes("begun", 2, 3)), "exit code": worker.poll()}


@situation(SENDS, backend=False, fixed_in_5_7=("ran",))
def outage_longer_than_a_lease(site):
    worker = site.start()
    site.call("send_block")
    site.notes("begun", 1)
    site.redis.stop()
    time.sleep(70)
    site.redis.start()
    site.call("send_echo", "after")
    ran = site.notes("echo", 1, 60)
    starts = len(site.notes("begun", 2, 12))
    site.open_gate()
    finished = len(site.notes("finished", 2, 3))
    return {"ran": ran, "runs": [starts, finished], "exit code": worker.poll()}


@situation(SENDS, fixed_in_5_7=("ran",))
def broker_loses_its_data(site):
    worker = site.start()
    running = site.call("send_block")
    site.notes("begun", 1)
    time.sleep(1)
    site.redis.cli("FLUSHALL")
    site.redis.restart()
    site.call("send_echo", "after")
    ran = sorted(site.notes("echo", 1, 40))
    site.open_gate()
    return {
        "ran": ran,
        "finished": len(site.notes("finished", 1, 10)),
        "running task": site.call("outcome", running, 5),
        "exit code": worker.poll(),
    }


@situation(SENDS)
def delayed_task_across_a_deploy(site):
    worker = site.start()
    job_id = site.call("send_later", "delayed", 10)
    site.call("outcome", site.call("send_echo", "first"))
    code = worker.stop()
    site.redis.restart()
    site.start()
    return {"exit code": code, "outcome": site.call("outcome", job_id), "ran": site.notes("echo")}
