"""The processes of direct calls to the prefork pool."""

import psutil

# The socket of a process stays open until the fork server has it (bpo-14669).
PROGRAM = """
import json, os, signal, socket, threading
from celery.concurrency.calls import CallProcesses

calls = CallProcesses(1, begin=int, end=int)
os.kill(calls._pid, signal.SIGSTOP)
send_fds, recv, sent, waiting = socket.send_fds, socket.socket.recv, [], threading.Event()
socket.send_fds = lambda sock, data, fds: (sent.extend(fds), send_fds(sock, data, fds))
socket.socket.recv = lambda *args: (waiting.set(), recv(*args))[1]
call = calls.submit(abs, [-3], None, None, None, None)
was_open = waiting.wait(30) and bool(os.fstat(sent[0]))
os.kill(calls._pid, signal.{fate})
error = call.exception(30)
print(json.dumps([was_open, type(error).__name__ if error else call.result()]))
calls.stop()
"""


def test_the_call_runs_after_the_fork_server_has_replied(program):
    assert program.ask(PROGRAM.format(fate="SIGCONT")) == [True, 3]


def test_the_call_fails_if_the_fork_server_dies_first(program):
    assert program.ask(PROGRAM.format(fate="SIGKILL")) == [True, "WorkerLostError"]


TERMINATED = """
import json, os, time
from celery.concurrency.calls import CallProcesses

def work():
    try:
        os.write(writer, b"+")
        while True:  # a signal just before a sleep is handled only after it
            time.sleep(0.01)
    finally:
        open("unwound", "w").close()
        return "unfinished"

reader, writer = os.pipe()
calls = CallProcesses(1, begin=int, end=int)
call = calls.submit(work, [], None, None, None, None)
os.read(reader, 1)
while not calls._busy:
    time.sleep(0.01)
calls.terminate()
print(json.dumps([os.path.exists("unwound"), type(call.exception(30)).__name__]))
"""


def test_a_terminated_call_unwinds_and_counts_as_lost(program):
    assert program.ask(TERMINATED) == [True, "WorkerLostError"]


def test_the_worker_exits_if_the_fork_server_of_its_calls_dies(program):
    program.add_to_tasks("""
        from celery import signals

        @signals.worker_ready.connect
        def call(sender, **_):
            sender.pool.apply_async(abs, [-1]).get()
            print(f"fork server {sender.pool._calls._pid}")
    """)
    worker = program.worker("-c", "1")
    psutil.Process(int(worker.wait_for_output(r"fork server (\d+)")[1])).kill()
    assert worker.wait() == 1
    assert "without the fork server of direct calls" in worker.output
