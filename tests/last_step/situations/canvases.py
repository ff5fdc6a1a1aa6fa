"""Chains, groups and chords, also with members that do not succeed."""

from tests.last_step.situation import Named, observed

observed(
    "canvas_values",
    """
    @app.task
    def collect(*args, **kwargs):
        return [args, kwargs]

    def observe():
        none = [echo.s(each) for each in ()]
        one = [echo.s(each) for each in (1,)]
        return {
            "chain": outcome(chain(echo.s(1), collect.s(2, key=3)).delay().id),
            "immutable": outcome(chain(echo.s(1), collect.si(2)).delay().id),
            "None is passed": outcome(chain(echo.s(), collect.s()).delay().id),
            "group": group(echo.s(each) for each in range(5)).delay().get(timeout=20),
            # taskmq-migrate: ignore[TMQ130]
            "empty group": group(none).delay().get(timeout=20),
            # taskmq-migrate: ignore[TMQ130]
            "chord": outcome(chord([echo.s(1), echo.s(2)], collect.s()).delay().id),
            # taskmq-migrate: ignore[TMQ130]
            "empty chord": outcome(chord(none, collect.s()).delay().id),
            # taskmq-migrate: ignore[TMQ130]
            "chord of one": outcome(chord(one, collect.s()).delay().id),
            "group in a chain": outcome(
                # taskmq-migrate: ignore[TMQ130]
                chain(echo.s(1), group(collect.s(2), collect.s(3)), collect.s()).delay().id
            ),
        }
    """,
)

observed(
    "chain_with_a_failure",
    """
    def observe():
        result = chain(echo.s("first"), fail.s(), echo.si("third"), echo.si("last")).delay()
        return {"outcome": outcome(result.id, 10), "ran": notes("echo", 2, 2)}
    """,
)

observed(
    "group_with_a_failure",
    """
    def observe():
        result = group(fail.s(), echo.s(1), echo.s(2).set(countdown=2)).delay()
        values = result.get(timeout=20, propagate=False)
        found = {"values": repr(values), "ran": notes("echo", 2, 5)}
        found["counts"] = [result.ready(), result.successful(), result.failed()]
        try:
            result.get(timeout=20)
        except KeyError:
            found["raises"] = "KeyError"
        return {**found, "completed": result.completed_count()}
    """,
)

observed(
    "chord_with_a_failure",
    """
    def observe():
        header = [fail.s(), echo.s(1), echo.s(2).set(countdown=3)]
        job_id = chord(header, echo.si("body")).delay().id
        notes("fail", 1)
        time.sleep(1)
        return {
            "before the header has ended": state(job_id),
            "outcome": outcome(job_id),
            "ran": notes("echo", 3, 5),
            "failing body": outcome(chord([echo.s(1), echo.s(2)], fail.s()).delay().id),
        }
    """,
    held_back_by="TMQ130",
)

observed(
    "canvas_with_retries",
    """
    @app.task(bind=True)
    def second_time(self, value):
        if not self.request.retries:
            raise self.retry(countdown=1)
        return value

    def observe():
        return {
            "chain": outcome(chain(echo.s(1), second_time.s(), echo.s()).delay().id),
            # taskmq-migrate: ignore[TMQ130]
            "chord": outcome(chord([second_time.s(1), echo.s(2)], echo.s()).delay().id),
        }
    """,
)

observed(
    "canvas_with_a_killed_member",
    """
    @app.task(time_limit=1)
    def slow():
        time.sleep(20)

    def observe():
        in_chain = chain(slow.si(), echo.si("next")).delay().id
        # taskmq-migrate: ignore[TMQ130]
        in_chord = chord([slow.si(), echo.si("member")], echo.si("body")).delay().id
        return {
            "chain": outcome(in_chain, 10),
            "chord": outcome(in_chord, 10).split(":")[0],
            "ran": notes("echo", 2, 3),
        }
    """,
)

observed(
    "canvas_with_an_expired_member",
    """
    def observe():
        job_id = chain(echo.si("first").set(countdown=3, expires=1), echo.si("next")).delay().id
        return {"outcome": outcome(job_id, 8), "ran": notes("echo")}
    """,
    named={"outcome": Named("if a step expires", "FAILURE: revoked")},
)

observed(
    "countdown_inside_a_chain",
    """
    @app.task
    def slow():
        time.sleep(3)
        return time.time()

    @app.task
    def delay_since(ended):
        return int(time.time() - ended + 0.1)

    def observe():
        ids = {
            "countdown": chain(slow.s(), delay_since.s().set(countdown=2)).delay().id,
            "expires": chain(slow.s(), echo.si("ran").set(expires=2)).delay().id,
            # taskmq-migrate: ignore[TMQ130]
            "chord": chord([slow.s(), slow.s()], echo.si("ran").set(expires=2)).delay().id,
        }
        return {key: outcome(each) for key, each in ids.items()}
    """,
    worker="-c 4",
)

observed(
    "expires_of_a_task_inside_a_chain",
    """
    @app.task
    def slow():
        time.sleep(3)

    @app.task(expires=2)
    def short_lived():
        return "ran"

    def observe():
        return {"outcome": outcome(chain(slow.si(), short_lived.si()).delay().id)}
    """,
)

observed(
    "revoked_chain",
    """
    def observe():
        result = chain(block.si(), echo.si("second"), echo.si("last")).delay()
        notes("begun", 1)
        result.revoke()
        time.sleep(1)
        open_gate()
        return {"outcome": outcome(result.id), "ran": notes("echo", 2, 3)}
    """,
    held_back_by="TMQ130",
)

observed(
    "task_replaces_itself",
    """
    @app.task(bind=True)
    def fans_out(self):
        return self.replace(group(echo.s(1), echo.s(2)))

    @app.task(bind=True)
    def delegates(self):
        return self.replace(fail.s())

    def observe():
        return {
            "group": outcome(chain(fans_out.s(), echo.s()).delay().id),
            "failure": outcome(delegates.delay().id),
        }
    """,
)

observed(
    "error_callback",
    """
    def observe():
        fail.apply_async(link_error=echo.si("called"))
        return {"ran": notes("echo", 1)}
    """,
    held_back_by="TMQ120",
)

observed(
    "chain_without_a_backend",
    """
    def observe():
        chain(echo.s(1), echo.s()).delay()
        return {"ran": notes("echo", 2)}
    """,
    backend=False,
)

observed(
    "chain_outlasts_its_results",
    """
    def observe():
        job_id = chain(echo.s("kept"), echo.s().set(countdown=15), echo.s()).delay().id
        return {"outcome": outcome(job_id, 40)}
    """,
    settings="app.conf.result_expires = 2\n",
)
