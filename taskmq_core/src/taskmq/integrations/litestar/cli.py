"""``litestar workers``: run a worker, or report the health of the queues."""

from __future__ import annotations

import importlib

import click
import msgspec

from taskmq import App

from .health import health_of

__all__ = ["workers_group"]

ENTRY_POINT = "taskmq.integrations.litestar.plugin:load_in_child"


def workers_group(app: App) -> click.Group:
    """The command group for one app."""

    @click.group("workers")
    def workers() -> None:
        """Run and check taskmq workers."""

    @workers.command("run", context_settings={"ignore_unknown_options": True})
    @click.option("-Q", "--queue", "queues", multiple=True, help="Repeatable. Default: all queues.")
    @click.option("-c", "--concurrency", type=int, help="Number of jobs to run at the same time.")
    @click.option("-P", "--pool", help="asyncio, threads, processes or solo.")
    @click.argument("options", nargs=-1, type=click.UNPROCESSED)
    def run(
        queues: tuple[str, ...], concurrency: int | None, pool: str | None, options: tuple[str, ...]
    ) -> None:
        """Run a worker. OPTIONS are those of `taskmq worker`."""
        context = click.get_current_context()
        path = context.find_root().obj.app_path
        app._runtime.front_end.child_factory = lambda: (ENTRY_POINT, path.encode())
        given = {
            "--app": path,  # It names the owner of the schedules.
            "--queues": ",".join(queues) or None,
            "--concurrency": concurrency,
            "--pool": pool,
        }
        words = [f"{option}={value}" for option, value in given.items() if value is not None]
        # Imported by name: the command line is a layer above the integrations.
        main = importlib.import_module("taskmq.cli.main").main
        context.exit(int(main(["worker", *words, *options], app=app)))

    @workers.command("health")
    def health() -> None:
        """Print QueuePlugin.health() as JSON. Exit with 1 if the store is unavailable."""
        report = health_of(app)
        click.echo(msgspec.json.encode(report))
        click.get_current_context().exit(0 if report.healthy else 1)

    return workers
