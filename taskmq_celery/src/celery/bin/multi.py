"""``celery multi``: start and stop several workers, each in the background.

    celery -A proj multi start 3 -l INFO --pidfile=run/%n.pid --logfile=log/%n%I.log
    celery -A proj multi stopwait 3 --pidfile=run/%n.pid

The workers are found again by their pid files, so every command needs the same ``--pidfile``.
"""

from __future__ import annotations

import signal
import sys
from collections.abc import Callable, Mapping, Sequence
from functools import cached_property
from typing import IO, Any

import click
from click.core import ParameterSource

from celery.apps.multi import Cluster, MultiParser, NamespacedOptionParser
from celery.bin.base import CeleryCommand, handle_preload_options
from celery.bin.daemons import require_unix
from celery.exceptions import CeleryCommandException
from celery.platforms import EX_FAILURE, EX_OK, EX_USAGE
from celery.utils import term
from celery.utils.text import pluralize
from celery.versions import VERSION_BANNER

__all__ = ("MultiTool",)

USAGE = """\
usage: {prog_name} start <node1 node2 nodeN|count> [worker options]
       {prog_name} stop <nodes> [-SIG (default: -TERM)]
       {prog_name} stopwait <nodes> [-SIG]
       {prog_name} restart <nodes> [-SIG] [worker options]
       {prog_name} kill <nodes>

       {prog_name} show <nodes> [worker options]
       {prog_name} get <node> <nodes> [worker options]
       {prog_name} names <nodes>
       {prog_name} expand <template> <nodes>
       {prog_name} help

Options after the command name:

    * --nosplash:   leave out the version.
    * --quiet:      print less.
    * --verbose:    print more.
    * --no-color:   without colours.
"""

HELP = """\
Nodes are names, or a number: `start 3` starts celery1, celery2 and celery3. Options of the
worker go to all of them, or to some: -c:1,3 10, -Q:image,video media, --loglevel:image=DEBUG.
Arguments after -- are settings.

  --pidfile, --logfile   %n is the name of the node (default: /var/run/celery, /var/log/celery)
  --hostname, --suffix   host part of node names (default: the name of the machine)
  --prefix               prefix for node names
  --range-prefix         prefix for numbered nodes (default: celery)
  --executable, --cmd    program to run
"""

FLAGS = ("--nosplash", "--quiet", "-q", "--verbose", "--no-color", "--stdout", "--stderr")


class TermLogger:
    """Prints progress messages, in colour."""

    splash_text = "celery multi {version}"
    retcode = EX_OK

    def setup_terminal(
        self,
        stdout: IO[str] | None,
        stderr: IO[str] | None,
        nosplash: bool = False,
        quiet: bool = False,
        verbose: bool = False,
        no_color: bool = False,
        **kwargs: Any,
    ) -> None:
        self.stdout = stdout or sys.stdout
        self.stderr = stderr or sys.stderr
        self.nosplash = nosplash
        self.quiet = quiet
        self.verbose = verbose
        self.no_color = no_color

    @cached_property
    def colored(self) -> Any:
        return term.colored(enabled=not self.no_color and self.stdout.isatty())

    def say(self, m: Any, newline: bool = True, file: IO[str] | None = None) -> None:
        print(m, file=file or self.stdout, end="\n" if newline else "", flush=True)

    def carp(self, m: Any, newline: bool = True, file: IO[str] | None = None) -> None:
        self.say(m, newline, file or self.stderr)

    def ok(self, m: Any, newline: bool = True, file: IO[str] | None = None) -> int:
        self.say(m, newline, file)
        return EX_OK

    def note(self, msg: Any, newline: bool = True) -> None:
        """Print a message, unless ``--quiet`` is set."""
        if not self.quiet:
            self.say(msg, newline)

    def info(self, msg: Any, newline: bool = True) -> None:
        """Print a message only with ``--verbose``."""
        if self.verbose:
            self.note(msg, newline)

    def error(self, msg: Any = None) -> int:
        """Print an error and the usage, and return the exit code."""
        if msg:
            self.carp(msg)
        self.usage()
        return EX_USAGE

    def splash(self) -> None:
        if not self.nosplash:
            text = self.splash_text.format(version=f"v{VERSION_BANNER}")
            self.note(self.colored.cyan(text))

    def usage(self) -> None:
        self.splash()
        self.say(USAGE.format(prog_name="multi"))


class MultiTool(TermLogger):
    """The ``multi`` commands. Each returns its exit code: 0, 1 if a worker did not start, or 64 for
    an unknown command. Stopping a worker that is already down is not an error."""

    MultiParser = MultiParser
    OptionParser = NamespacedOptionParser

    def __init__(
        self,
        env: Mapping[str, str] | None = None,
        cmd: str | None = None,
        fh: IO[str] | None = None,
        stdout: IO[str] | None = None,
        stderr: IO[str] | None = None,
        **kwargs: Any,
    ) -> None:
        self.env = env
        self.cmd = cmd
        self.setup_terminal(stdout or fh, stderr, **kwargs)
        self.prog_name = "celery multi"
        self.commands: dict[str, Callable[..., Any]] = {
            name: getattr(self, name)
            for name in (
                "expand",
                "get",
                "help",
                "kill",
                "names",
                "restart",
                "show",
                "start",
                "stop",
                "stop_verify",
                "stopwait",
            )
        }

    def execute_from_commandline(self, argv: Sequence[str], cmd: str | None = None) -> int:
        """Run a command line, whose first item is the program name."""
        arguments = list(argv)
        self.prog_name = arguments.pop(0).rpartition("/")[2]
        self.cmd = cmd or self.cmd
        given = {argument for argument in arguments if argument in FLAGS}
        self.setup_terminal(
            self.stdout,
            self.stderr,
            nosplash="--nosplash" in given or self.nosplash,
            quiet=bool(given & {"--quiet", "-q"}) or self.quiet,
            verbose="--verbose" in given or self.verbose,
            no_color="--no-color" in given or self.no_color,
        )
        arguments = [argument for argument in arguments if argument not in FLAGS]
        if not self.validate_arguments(arguments):
            return self.error()
        return self.call_command(arguments[0], arguments[1:])

    def validate_arguments(self, argv: Sequence[str]) -> bool:
        """Whether the arguments begin with a command rather than an option."""
        return bool(argv) and not argv[0].startswith("-")

    def call_command(self, command: str, argv: Sequence[str]) -> int:
        if command not in self.commands:
            return self.error(f"Invalid command: {command}")
        try:
            return self.commands[command](*argv) or EX_OK
        except KeyError as error:
            return self.error(f"There is no node {error.args[0]}")

    def cluster_from_argv(self, argv: Sequence[str], cmd: str | None = None) -> Cluster:
        """The nodes that the arguments name. Raises ``KeyError`` if an option names an unknown
        node."""
        options = self.OptionParser(argv)
        options.parse()
        given = options.options.pop("--cmd", None) or cmd or self.cmd
        parser = self.MultiParser(cmd=given or "-m celery worker --detach")
        return self.Cluster(list(parser.parse(options)), given)

    def _parse_stop_arguments(self, argv: Sequence[str]) -> tuple[Cluster, int]:
        """The nodes to stop, and the signal given among the arguments, such as ``-KILL``."""
        arguments, sig = [], int(signal.SIGTERM)
        for argument in argv:
            named = (
                getattr(signal, f"SIG{argument[1:].upper()}", None) if argument[:1] == "-" else None
            )
            if isinstance(named, signal.Signals) and argument[1:].isupper() and len(argument) > 2:
                sig = int(named)
            elif argument[:1] == "-" and argument[1:].isdecimal():
                sig = int(argument[1:])
            else:
                arguments.append(argument)
        return self.cluster_from_argv(arguments), sig

    # -- the commands ------------------------------------------------------------------------

    def start(self, *argv: str) -> int:
        """Start the nodes."""
        self.splash()
        cluster = self.cluster_from_argv(argv)
        self.note("> Starting nodes...")
        return int(any(cluster.start()))

    def stop(self, *argv: str, **kwargs: Any) -> int:
        """Signal the nodes to stop, without waiting. ``kwargs`` go to `Cluster.stop`."""
        return self._stop_nodes(argv, **kwargs)

    def stopwait(self, *argv: str, **kwargs: Any) -> int:
        """Like `stop`, but wait for the nodes to exit."""
        return self._stop_nodes(argv, **{"retry": 2, **kwargs})

    stop_verify = stopwait

    def _stop_nodes(self, argv: Sequence[str], **kwargs: Any) -> int:
        self.splash()
        cluster, sig = self._parse_stop_arguments(argv)
        cluster.stop(**{"callback": self.on_node_down, "sig": sig, **kwargs})
        return EX_OK

    def restart(self, *argv: str, **kwargs: Any) -> int:
        """Stop the nodes and start them again. ``kwargs`` go to `Cluster.restart`."""
        self.splash()
        cluster, sig = self._parse_stop_arguments(argv)
        return int(any(cluster.restart(**{"sig": sig, **kwargs})))

    def kill(self, *argv: str) -> int:
        """Kill the nodes."""
        self.splash()
        self.cluster_from_argv(argv).kill()
        return EX_OK

    def names(self, *argv: str) -> int:
        """Print the nodes' names."""
        self.say("\n".join(node.name for node in self.cluster_from_argv(argv)))
        return EX_OK

    def get(self, wanted: str, *argv: str) -> int:
        """Print one node's command line."""
        try:
            node = self.cluster_from_argv(argv).find(wanted)
        except KeyError:
            return EX_FAILURE
        return self.ok(" ".join(node.argv_with_executable))

    def show(self, *argv: str) -> int:
        """Print the nodes' command lines."""
        nodes = self.cluster_from_argv(argv)
        return self.ok("\n".join(" ".join(node.argv_with_executable) for node in nodes))

    def expand(self, template: str, *argv: str) -> int:
        """Print a template for each node, with its placeholders expanded."""
        nodes = self.cluster_from_argv(argv)
        return self.ok("\n".join(node.expander(template) for node in nodes))

    def help(self, *argv: str) -> int:
        """Print the usage."""
        self.usage()
        return self.ok(HELP)

    # -- progress output ---------------------------------------------------------------------

    def Cluster(self, nodes: list[Any], cmd: str | None = None) -> Cluster:  # noqa: N802  # Celery's name
        """A `Cluster` that reports its progress to this tool."""
        names = (
            "on_stopping_preamble",
            "on_send_signal",
            "on_still_waiting_for",
            "on_still_waiting_progress",
            "on_still_waiting_end",
            "on_node_start",
            "on_node_restart",
            "on_node_shutdown_ok",
            "on_node_status",
            "on_node_signal",
            "on_node_signal_dead",
            "on_node_down",
            "on_child_spawn",
            "on_child_signalled",
            "on_child_failure",
        )
        callbacks: dict[str, Any] = {name: getattr(self, name) for name in names}
        return Cluster(nodes, cmd, env=self.env, **callbacks)

    @cached_property
    def OK(self) -> str:  # noqa: N802  # Celery's name
        return str(self.colored.green("OK"))

    @cached_property
    def FAILED(self) -> str:  # noqa: N802  # Celery's name
        return str(self.colored.red("FAILED"))

    @cached_property
    def DOWN(self) -> str:  # noqa: N802  # Celery's name
        return str(self.colored.magenta("DOWN"))

    def on_node_start(self, node: Any) -> None:
        self.note(f"\t> {node.name}: ", newline=False)

    def on_node_restart(self, node: Any) -> None:
        self.note(self.colored.blue(f"> Restarting node {node.name}: "), newline=False)

    def on_node_status(self, node: Any, retval: int) -> None:
        self.note(self.FAILED if retval else self.OK)

    def on_node_down(self, node: Any) -> None:
        self.note(f"> {node.name}: {self.DOWN}")

    def on_node_shutdown_ok(self, node: Any) -> None:
        self.note(f"\n\t> {node.name}: {self.OK}")

    def on_node_signal(self, node: Any, sig: str) -> None:
        self.note(f"Sending {sig} to node {node.name} ({node.pid})")

    def on_node_signal_dead(self, node: Any) -> None:
        self.note(f"Could not signal {node.name} ({node.pid}): No such process")

    def on_send_signal(self, node: Any, sig: str) -> None:
        self.note(f"\t> {node.name}: {sig} -> {node.pid}")

    def on_stopping_preamble(self, nodes: Sequence[Any]) -> None:
        self.note(self.colored.blue("> Stopping nodes..."))

    def on_still_waiting_for(self, nodes: Sequence[Any]) -> None:
        pids = ", ".join(str(node.pid) for node in nodes)
        count = f"{len(nodes)} {pluralize(len(nodes), 'node')}"
        self.note(self.colored.blue(f"> Waiting for {count} -> {pids}..."), newline=False)

    def on_still_waiting_progress(self, nodes: Sequence[Any]) -> None:
        self.note(".", newline=False)

    def on_still_waiting_end(self) -> None:
        self.note("")

    def on_child_spawn(self, node: Any, argstr: str, env: Mapping[str, str] | None) -> None:
        self.info(f"  {argstr}")

    def on_child_signalled(self, node: Any, signum: int) -> None:
        self.note(f"* Child was terminated by signal {signum}")

    def on_child_failure(self, node: Any, retcode: int) -> None:
        self.note(f"* Child terminated with exit code {retcode}")


GLOBAL_OPTIONS = {
    "app": "-A",
    "broker": "-b",
    "result_backend": "--result-backend",
    "loader": "--loader",
    "config": "--config",
    "workdir": "--workdir",
}


def _global_arguments(ctx: click.Context) -> list[str]:
    """The global options given before ``multi``, which are passed on to the workers."""
    parent = ctx.parent
    arguments: list[str] = []
    for name, option in GLOBAL_OPTIONS.items():
        if parent and parent.get_parameter_source(name) is ParameterSource.COMMANDLINE:
            value = str(parent.params[name])
            arguments += [option, value] if len(option) == 2 else [f"{option}={value}"]
    return arguments


class _RawArgsCommand(CeleryCommand):
    """A command that leaves its arguments unparsed."""

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        if args[:1] == ["--help"]:
            return super().parse_args(ctx, args)
        ctx.args = args
        return args


@click.command(cls=_RawArgsCommand)
@click.pass_context
@handle_preload_options
def multi(ctx: click.Context, **_: Any) -> None:
    """Start and stop several workers in the background."""
    if not {"help", "--help"}.issuperset(ctx.args):
        require_unix("celery multi")
    tool = MultiTool(quiet=ctx.obj.quiet, no_color=ctx.obj.no_color)
    at = ctx.args.index("--") if "--" in ctx.args else len(ctx.args)
    arguments = [*ctx.args[:at], *_global_arguments(ctx), *ctx.args[at:]]
    try:
        code = tool.execute_from_commandline(["multi", *(arguments if ctx.args else ())])
    except OSError as error:
        raise CeleryCommandException(f"{error.filename}: {error.strerror}", EX_FAILURE) from None
    ctx.exit(code)
