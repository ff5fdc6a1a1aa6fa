"""Import modules once, then fork a process for each request, which runs a Python command line.

    python fork_server.py SOCKET MODULE...

The first message on SOCKET says what the imports loaded and which environment variables they read.
A request is JSON with four descriptors: a socket for the process id and later the exit status, and
the three standard streams. A program that has exited stays a zombie until its status is asked for.
When SOCKET closes, the remaining programs are killed.
"""

import atexit
import contextlib
import gc
import importlib
import importlib.util
import io
import json
import os
import select
import signal
import socket
import sys
import sysconfig
import types
from pathlib import Path

MAX_MESSAGE = 1 << 20


def preload(modules):
    """Import the modules. Returns the variables that they read, and the packages that they
    looked for, including missing ones."""
    sysconfig.get_config_vars()  # It reads HOME, for a folder that a virtual environment ignores.
    kind, names, wanted = type(os.environ), set(), set(sys.modules) - {"__main__"}
    finder = types.SimpleNamespace(find_spec=lambda name, *_: wanted.add(name))
    lookup = kind.__getitem__

    def record(environment, name):
        names.add(os.fsdecode(name))
        return lookup(environment, name)

    kind.__getitem__ = record
    sys.meta_path.insert(0, finder)
    for module in modules:
        importlib.import_module(module)
    sys.meta_path.remove(finder)
    kind.__getitem__ = lookup
    gc.collect()
    gc.freeze()  # A fork's collections would copy every page.
    return sorted(names), sorted(name for name in wanted if "." not in name)


def skip_teardown(modules):
    """Hide modules from the interpreter's exit: freeing them takes most of a short fork's time."""
    for name in modules:
        sys.modules.pop(name, None)


def serve(control):
    """Returns only in a fork, with its request."""
    programs = {}
    while True:
        ready = select.select([control, *programs], [], [])[0][-1]
        if ready is not control:
            report_exit(programs.pop(ready), ready)
            continue
        request, descriptors, _, _ = socket.recv_fds(control, MAX_MESSAGE, 4)
        if not request:
            for pid in programs.values():
                kill_group(pid)
            os._exit(0)
        reply, *streams = descriptors
        if pid := os.fork():
            programs[reply] = pid
            close_all(streams)
            continue
        os.setsid()
        for number, stream in enumerate(streams):
            os.dup2(stream, number)
        os.write(reply, b"%d" % os.getpid())
        control.close()
        close_all([*descriptors, *programs])
        return json.loads(request)


def report_exit(pid, reply):
    """The test has asked for the status of an exited program, or has dropped its handle."""
    with socket.socket(fileno=reply) as connection:
        if not connection.recv(1):
            kill_group(pid)
        status = os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1])
        with contextlib.suppress(ConnectionError):
            connection.send(b"%d" % status)


def kill_group(pid):
    with contextlib.suppress(ProcessLookupError):
        os.killpg(pid, signal.SIGKILL)


def close_all(descriptors):
    for descriptor in descriptors:
        os.close(descriptor)


def reopen_streams():
    """Their buffering depends on the program's environment."""
    for number, name in enumerate(("stdin", "stdout", "stderr")):
        old = getattr(sys, name)
        unbuffered = name != "stdin" and bool(os.environ.get("PYTHONUNBUFFERED"))
        binary = os.fdopen(number, f"{old.mode}b", 0 if unbuffered else -1, closefd=False)
        (binary if unbuffered else binary.raw).name = old.name
        by_line = name == "stderr" and not unbuffered
        stream = io.TextIOWrapper(binary, old.encoding, old.errors, "\n", by_line, unbuffered)
        stream.mode = old.mode
        setattr(sys, name, stream)
        setattr(sys, f"__{name}__", stream)


def load_main(first, *rest):
    """Set ``sys.argv`` and ``__main__`` as the interpreter does. Returns the code to run there."""
    main = sys.modules["__main__"] = types.ModuleType("__main__")
    if first == "-c":
        sys.argv[:] = [first, *rest[1:]]
        return compile(rest[0], "<string>", "exec")
    if first != "-m":
        sys.argv[:] = [first, *rest]
        main.__file__ = str(Path(first).absolute())
        return compile(Path(first).read_bytes(), main.__file__, "exec")
    spec = importlib.util.find_spec(rest[0])
    if spec and spec.submodule_search_locations is not None:
        spec = importlib.util.find_spec(f"{rest[0]}.__main__")
    if spec is None:
        sys.exit(f"{sys.executable}: No module named {rest[0]}")
    main.__spec__, main.__file__, main.__package__ = spec, spec.origin, spec.parent
    sys.argv[:] = [spec.origin, *rest[1:]]
    return spec.loader.get_code(spec.name)


def main():
    del sys.path[0]
    control = socket.socket(fileno=int(sys.argv[1]))
    preloaded = []
    atexit.register(skip_teardown, preloaded)  # first, so that it runs last
    variables, packages = preload(sys.argv[2:])
    preloaded += [
        name
        for name in sys.modules
        if name != "__main__" and name.partition(".")[0] not in sys.stdlib_module_names
    ]
    control.send(json.dumps({"variables": variables, "packages": packages}).encode())
    request = serve(control)
    os.chdir(request["folder"])
    os.environ.clear()
    os.environ.update(request["environment"])
    sys.path[:] = dict.fromkeys([*request["path"], *sys.path])
    sys.dont_write_bytecode = bool(os.environ.get("PYTHONDONTWRITEBYTECODE"))
    sys.orig_argv[:] = request["command"]
    reopen_streams()
    code = load_main(*request["command"][1:])
    # The interpreter then exits as usual: it joins threads, runs atexit and sets the status.
    exec(code, vars(sys.modules["__main__"]))  # noqa: S102  # the test's own program


if __name__ == "__main__":
    main()
