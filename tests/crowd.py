"""Make many calls while a server's answers are held back, so that they have to share requests."""

import threading
from concurrent.futures import ThreadPoolExecutor
from unittest import mock

from tests.waiting import PATIENCE, wait_for

from taskmq.base.threads import group_commit


def crowd(calls, filler, hold, release):
    """Run ``calls`` as one group, and return their results or errors. Calls of ``filler`` take the
    places of lone requests first; their number is the second result."""
    fillers, commits = [], []
    wait, next_group = group_commit.GroupCommit._wait, group_commit.GroupCommit._next_group
    may_send = threading.Event()

    def note_wait(commit, *args):
        commits.append(commit)
        return wait(commit, *args)

    def after_all_have_come(commit, thread):
        assert may_send.wait(PATIENCE)
        return next_group(commit, thread)

    def waiting():
        return sum(len(each._queued) for each in set(commits))

    def sending():
        return sum(len(each._sending) for each in group_commit._all)

    wait_for(lambda: not any(each._has_sender for each in group_commit._all), "idle senders")
    with (
        mock.patch.multiple(
            group_commit.GroupCommit, _wait=note_wait, _next_group=after_all_have_come
        ),
        mock.patch.object(group_commit, "TOLERANCE", PATIENCE),
        ThreadPoolExecutor(len(calls) + 8) as pool,
    ):
        hold()
        try:
            while not waiting():
                fillers.append(pool.submit(filler))
                wait_for(lambda: sending() + waiting() == len(fillers), "a request under way")
            running = [pool.submit(call) for call in calls]
            wait_for(lambda: waiting() == len(calls) + 1, "queued requests")
        finally:
            release(fillers[:-1])
            may_send.set()
        return [each.exception(PATIENCE) or each.result() for each in running], len(fillers)
