"""Workflows: graphs of dependent jobs that are stored atomically and need no coordinator."""

from taskmq.records import LostJob
from taskmq.transport.documents.workflow_plans import Head, Plan, PlannedNode

from .builder import OnFailure, Workflow
from .composition import Chain, Chord, Group, chain, chord, group
from .declared import InvalidWorkflow, from_data, from_file
from .group_result import GroupResult
from .manage import Workflows
from .node import Node
from .run import WorkflowRun
from .status import Leg, NodeStatus, WorkflowState, WorkflowStatus

__all__ = [
    "Chain",
    "Chord",
    "Group",
    "GroupResult",
    "Head",
    "InvalidWorkflow",
    "Leg",
    "LostJob",
    "Node",
    "NodeStatus",
    "OnFailure",
    "Plan",
    "PlannedNode",
    "Workflow",
    "WorkflowRun",
    "WorkflowState",
    "WorkflowStatus",
    "Workflows",
    "chain",
    "chord",
    "from_data",
    "from_file",
    "group",
]
