"""Run programs of Windows' Python in a test's folder. `make test-windows` installs it."""

import signal
import subprocess
import textwrap
import threading

import pytest
from tests.waiting import PATIENCE, wait_for
from tests.windows.wine import PYTHON, environment, running_server


class Process:
    """A Windows program. Under Wine, Python cannot have a file as a standard stream."""

    def __init__(self, command, folder):
        self._lines = []
        # By its path: Wine would search for a name in another process, which would get our signals.
        name, *arguments = command
        program = PYTHON if name == "python" else PYTHON.parent / "Scripts" / f"{name}.exe"
        self.popen = subprocess.Popen(
            ["wine", program, *arguments],
            cwd=folder,
            env={**environment(), "PYTHONUNBUFFERED": "1"},
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            start_new_session=True,  # only the test sends it Ctrl-C
        )
        self.popen.stdin.close()
        self._reader = threading.Thread(target=self._read, daemon=True)
        self._reader.start()

    def _read(self):
        with self.popen.stdout as lines:
            for line in lines:
                self._lines.append(line.decode("cp1252", "replace").rstrip("\r\n"))

    @property
    def output(self):
        """Without Debian's advice to install the 32-bit Wine."""
        lines = list(self._lines)
        return "\n".join(lines[4:] if lines and "wine32" in lines[0] else lines)

    def expect(self, text):
        wait_for(lambda: text in self.output or not self._reader.is_alive(), repr(text))
        assert text in self.output
        return self

    def ctrl_c(self):
        """Wine turns SIGINT into the console's Ctrl-C event."""
        self.popen.send_signal(signal.SIGINT)

    def wait(self):
        code = self.popen.wait(PATIENCE)
        self._reader.join(PATIENCE)
        return code


class Windows:
    def __init__(self, folder):
        self.folder = folder
        self.processes = []

    def write(self, name, text):
        (self.folder / name).write_text(textwrap.dedent(text), "utf-8", newline="\r\n")

    def start(self, *command):
        self.processes.append(Process(command, self.folder))
        return self.processes[-1]

    def module(self, *command):
        """``python -m``: a signal to an ``.exe`` launcher would not reach its Python."""
        return self.start("python", "-m", *command)

    def run(self, *command, code=0):
        process = self.start(*command)
        assert process.wait() == code, process.output
        return process.output

    def python(self, program):
        return self.run("python", "-c", textwrap.dedent(program))


@pytest.fixture(scope="session")
def _wine():
    assert PYTHON.exists(), "run `make test-windows`, which installs Python for Windows"
    with running_server():
        yield


@pytest.fixture
def windows(_wine, tmp_path):
    system = Windows(tmp_path)
    yield system
    for process in system.processes:
        process.popen.kill()
        process.popen.wait()
        print(process.popen.args, process.output, sep="\n")
