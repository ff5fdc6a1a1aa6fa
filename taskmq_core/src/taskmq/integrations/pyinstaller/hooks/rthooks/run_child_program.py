"""Runs before the main script of a PyInstaller program, which is also its own interpreter.

It handles the commands of `taskmq.pools.child_programs`.
"""


def _run_taskmq_child_program() -> None:
    import sys

    sys.taskmq_runs_modules = True
    programs = ("taskmq.pools.processes.entry", "taskmq.worker.leases.lease_helper_main")
    if sys.argv[1:3] in (["-m", program] for program in programs):
        import runpy
        import warnings

        # The lease helper's package imports constants from it, which runpy would warn about.
        warnings.filterwarnings("ignore", category=RuntimeWarning, module="runpy")
        del sys.argv[:2]
        runpy.run_module(sys.argv[0], run_name="__main__")
        sys.exit()


# The main script runs in this same namespace.
_run_taskmq_child_program()
del _run_taskmq_child_program
