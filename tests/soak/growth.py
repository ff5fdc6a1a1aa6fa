"""Decide whether a series of samples has levelled off."""

from statistics import median

FLAT = 1.25
"""The most by which the last third of a run may exceed the middle one."""


def growth(samples):
    third = len(samples) // 3
    return median(samples[2 * third :]) / median(samples[third : 2 * third])
