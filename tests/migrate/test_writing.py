"""A replaced source file is what Python runs next, whatever its bytecode cache held."""

import os
import py_compile
import subprocess
import sys

from taskmq_migrate.output.writing import replace_file


def test_an_edit_of_the_same_size_in_the_same_second_is_seen(tmp_path):
    source = tmp_path / "jobs.py"
    source.write_text('print("apply_async")\n')
    written = source.stat().st_mtime
    py_compile.compile(source, doraise=True)

    replace_file(source, b'print("submit_call")\n')
    os.utime(source, (written, written))

    command = [sys.executable, "-c", "import jobs"]
    assert subprocess.check_output(command, cwd=tmp_path, text=True) == "submit_call\n"


def test_a_cache_that_cannot_be_removed_does_not_fail_the_write(tmp_path):
    source = tmp_path / "jobs.py"
    source.write_text("old = 1\n")
    (tmp_path / "__pycache__" / "jobs.cpython-311.pyc").mkdir(parents=True)

    replace_file(source, b"new = 1\n")

    assert source.read_text() == "new = 1\n"
