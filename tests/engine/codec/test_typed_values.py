"""Sizes, durations and URLs as people type them; passwords and control characters in output."""

import datetime
import io
import json
import logging

import pytest

from taskmq import Config, ConfigError
from taskmq.base.urls import normalized, without_passwords
from taskmq.cli.main import main
from taskmq.cli.output import Printer
from taskmq.logs import PrettyFormatter
from taskmq.workflow.drawing import _dot_text, _mermaid_text

pytestmark = pytest.mark.unit


@pytest.mark.parametrize(
    ("name", "typed", "value"),
    [
        ("lease", "90", 90),
        ("lease", " 1h 30m", 5400),
        ("result_ttl", "2 Days", 172_800),
        ("publish_timeout", "500ms", 0.5),
        ("dead_letter_ttl", "1w", 604_800),
        ("max_memory_per_child", "300M", 300 << 20),
        ("max_result_bytes", "1.5 GiB", 3 << 29),
        ("max_message_bytes", "64kb", 65_536),
    ],
)
def test_durations_and_sizes_accept_units(name, typed, value):
    assert getattr(Config(**{name: typed}), name) == value
    assert getattr(Config.from_env({f"TASKMQ_{name.upper()}": typed}), name) == value


def test_a_timedelta_is_a_duration():
    assert Config(lease=datetime.timedelta(minutes=2)).lease == 120


@pytest.mark.parametrize(
    ("variable", "wanted"),
    [("LEASE", "a duration such as"), ("OFFLOAD_ABOVE", "a size such as"), ("PREFETCH", "a whole")],
)
def test_a_wrong_unit_is_named(variable, wanted):
    with pytest.raises(ConfigError, match=f"TASKMQ_{variable} must be {wanted}.*'5 lots'"):
        Config.from_env({f"TASKMQ_{variable}": "5 lots"})


@pytest.mark.parametrize(
    ("typed", "url"),
    [
        (' "Redis://host:6379/0"\n', "redis://host:6379/0"),
        ("postgresql+psycopg://u:a%40b@h/d", "postgresql://u:a%40b@h/d"),
        ("valkey://:p@ss/w#r%d@h:1/0", "redis://:p%40ss%2Fw%23r%25d@h:1/0"),
        ("redis://u:12/3@h", "redis://u:12%2F3@h"),
        ("redis://u:a?b@h?namespace=x", "redis://u:a%3Fb@h?namespace=x"),
        *[
            (same, same)
            for same in (
                "postgresql://h:5432/d?user=a@b",
                "postgresql://u:p@h:1,g:2/d?user=a@b",
                "postgresql://h:1,g:2/d?user=a@b",
                "postgresql://a@h:1/d",
                "redis://[::1]:6379/0",
                "amqp://h/?state=redis://:p%25@x",
                "amqp://u:p@h:1//;amqp://u:q@g:1//",
                "sqlite:///a:b@c.db",
            )
        ],
    ],
)
def test_urls_are_normalized(typed, url):
    assert normalized(typed) == url


@pytest.mark.parametrize("password", ["p@WORD", "WORD/x", "WORD#x", "WORD?x", "WORD%zz", "a WORD"])
@pytest.mark.parametrize("scheme", ["redis://", "postgresql://", "amqp://", "nothing://", ""])
def test_no_output_shows_a_password(scheme, password, capsys):
    url = f"{scheme}ann:{password}@127.0.0.1:1/0?no_such_option=1"
    assert "WORD" not in without_passwords(f"{url};{url}" if scheme else url)
    assert main(["--transport", url, "status"]) != 0
    assert "WORD" not in "".join(capsys.readouterr())
    if scheme:
        assert "WORD" not in repr(Config(transport=url, payload_store=url))


def test_control_characters_are_printed_as_text():
    printer = Printer(io.StringIO(), color=True)
    printer.table(["error"], [[printer.style("red", "a\x1b[31m\nb\x9b")]])
    assert printer.stream.getvalue().splitlines()[1] == "  \x1b[31ma\\x1b[31m\\nb\\x9b\x1b[0m"
    printer = Printer(io.StringIO())
    printer.json("\x1b\x9b\u202e")
    assert printer.stream.getvalue().isascii()
    assert json.loads(printer.stream.getvalue()) == "\x1b\x9b\u202e"


def test_a_log_message_cannot_forge_a_record():
    record = logging.makeLogRecord({"name": "t", "levelname": "INFO", "msg": "a\r\x1b[2J\nERROR b"})
    assert PrettyFormatter().format(record).endswith("a\\r\\x1b[2J\n    ERROR b")


def test_node_names_stay_text_in_drawings():
    assert _dot_text('a"&lt;\n', "b") == r'"a\"&amp;lt;\\n\nb"'
    assert _mermaid_text('"]\n#quot;`%%') == r"#quot;]\n#35;quot;#96;#37;#37;"
