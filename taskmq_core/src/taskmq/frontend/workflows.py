"""Compose calls."""

from taskmq.workflow import Chain, Chord, Group, GroupResult, chain
from taskmq.workflow.composition import Composition, Step, StepSource
