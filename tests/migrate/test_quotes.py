"""New string literals follow the quote style of their file."""

import pytest

from taskmq_migrate.text.quotes import match_quotes

SINGLE = "a = ['x', 'y', 'z', 'w', \"old\"]\r\n"


@pytest.mark.parametrize(
    ("before", "added", "expected"),
    [
        (SINGLE, 'é = f("new", "é")', "é = f('new', 'é')"),
        (SINGLE, 'b = "old", "it\'s", "\\"", """doc"""  # "text"', None),
        (SINGLE, "b = f'{c[\"key\"]}'", None),
        ("a = [\"x\", \"y\", 'z', 'v', 'w']\n", 'b = "new"', None),
    ],
)
def test_only_new_plain_strings_change(before, added, expected):
    assert match_quotes(before, before + added) == before + (expected or added)
