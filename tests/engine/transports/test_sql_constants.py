import pytest

from taskmq.transports._sql_constants import substitute

pytestmark = pytest.mark.unit


def test_constants_become_literals_and_other_braces_stay():
    sql = "SELECT '{}', '{\"at\":1}' WHERE phase IN ({HELD}, {READY}) {only}"
    assert substitute(sql) == "SELECT '{}', '{\"at\":1}' WHERE phase IN (-1, 2) {only}"


def test_an_unknown_constant_is_an_error():
    with pytest.raises(KeyError, match="REDDY"):
        substitute("phase = {REDDY}")
