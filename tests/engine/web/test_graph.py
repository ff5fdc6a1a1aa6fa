"""The layout of a workflow's graph."""

import re
from types import SimpleNamespace

from hypothesis import example, given
from hypothesis import strategies as st

from taskmq.web.graph import HEIGHT, STACK, WIDTH, graph_of


@st.composite
def workflows(draw):
    """Each node's task, and the positions of the nodes that it waits for."""
    return [
        (
            draw(st.sampled_from("aab")),
            draw(st.sets(st.integers(0, n - 1), max_size=3)) if n else (),
        )
        for n in range(draw(st.integers(1, 25)))
    ]


def points_of(path):
    for command, text in re.findall(r"([A-Z])([^A-Z]+)", path):
        numbers = [int(each) for each in text.split()]
        if command == "M":
            x, y = numbers
            yield x, y
        elif command == "H":
            yield from ((each, y) for each in range(x, numbers[0], 4))
            x = numbers[0]
        else:
            assert command == "C"
            for t in (step / 20 for step in range(21)):
                weights = [(1 - t) ** 3, 3 * t * (1 - t) ** 2, 3 * t**2 * (1 - t), t**3]
                yield tuple(
                    round(sum(weight * each for weight, each in zip(weights, axis, strict=True)), 6)
                    for axis in ([x, *numbers[0::2]], [y, *numbers[1::2]])
                )
            x, y = numbers[4:]
    yield x, y


@given(workflows())
@example([("a", ()), ("b", {0}), ("a", {0, 1})])
def test_an_edge_joins_its_boxes_and_passes_behind_no_other(workflow):
    nodes = [
        SimpleNamespace(id=str(n), name=str(n), task=task, after=after)
        for n, (task, after) in enumerate(workflow)
    ]
    graph = graph_of(SimpleNamespace(nodes=nodes), [])
    if len(graph.boxes) == len(nodes):
        assert len(graph.edges) == sum(len(node.after) for node in nodes)
    for edge in graph.edges:
        source, target = graph.boxes[edge.source], graph.boxes[edge.target]
        points = list(points_of(edge.path))
        assert points[0] == (source.x + WIDTH, source.y + HEIGHT // 2)
        assert points[-1] == (target.x, target.y + HEIGHT // 2)
        assert all(0 < y < graph.height for _, y in points)
        assert not [
            box
            for box in graph.boxes
            for x, y in points
            if box.x < x < box.x + WIDTH + STACK and box.y <= y <= box.y + HEIGHT + STACK
            if box is not source
        ]
