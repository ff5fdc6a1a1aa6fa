"""At both ends of its conversion, the recorded project does what it did on the real Celery."""

import pytest

from . import recorded
from .comparing import differences
from .projects import after_the_last_step, with_native_tasks

pytestmark = pytest.mark.system


@pytest.mark.parametrize("run", [with_native_tasks, after_the_last_step])
def test_the_recorded_project_behaves_as_on_celery(run, tmp_path, require_server):
    require_server("redis-server")
    project, theirs = recorded.load()
    ours = run(project, tmp_path / "site", theirs)
    ran = [each for each in project.scenarios if each.name in ours]
    assert len(ran) >= len(project.scenarios) / 3, "too many scenarios hold the last step back"
    found = {each.name: differences(each, theirs[each.name], ours[each.name]) for each in ran}
    assert {name: lines for name, lines in found.items() if lines} == {}
