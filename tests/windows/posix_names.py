"""The source of a ``sitecustomize`` module that hides what Python lacks on Windows."""

HIDE = """
import fnmatch, functools, multiprocessing.context, os, select, signal, socket, sys, time
# These choose by sys.platform, which stays as it is.
import asyncio, billiard.connection, billiard.pool, psycopg, selectors, subprocess, tempfile
selectors.DefaultSelector = selectors.SelectSelector  # it was chosen while epoll was visible
for name in "_curses curses fcntl grp pty pwd readline resource syslog termios tty".split():
    sys.modules[name] = None
socket.socketpair = functools.partial(socket.socketpair, socket.AF_UNIX)  # Windows uses TCP
hidden = {
    os: "chown eventfd EX_[!O]* EX_OS* fchmod fchown fork* get*gid get*uid getloadavg getpgrp "
        "killpg memfd_create mkfifo nice O_ASYNC O_DIRECTORY O_NOFOLLOW "
        "posix_spawn* pread pwrite readv register_at_fork sched_* set*gid set*uid setsid statvfs "
        "sysconf uname wait wait3 wait4 writev W[A-Z]*",
    select: "epoll EPOLL* poll POLL*",
    signal: "alarm ITIMER_* pause pthread_* setitimer SIG_*BLOCK SIG_SETMASK SIGALRM SIGBUS "
        "SIGCHLD SIGCONT SIGHUP SIGIO SIGKILL SIGPIPE SIGQUIT SIGSTOP SIGT[RST]* SIGUSR? SIGWINCH",
    socket: "AF_UNIX MSG_DONTWAIT recv_fds SCM_RIGHTS send_fds",
    time: "clock_gettime* CLOCK_* tzset",
}
for module, patterns in hidden.items():
    names = {name for each in patterns.split() for name in fnmatch.filter(dir(module), each)}
    for name in names:
        delattr(module, name)
    if hasattr(module, "__all__"):
        module.__all__ = [name for name in module.__all__ if name not in names]
del multiprocessing.context._concrete_contexts["fork"]
"""
