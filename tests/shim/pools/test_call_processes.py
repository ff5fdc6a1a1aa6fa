"""The socket of a direct call's process stays open until the fork server has it (bpo-14669)."""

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
