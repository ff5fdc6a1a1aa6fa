"""Randomized tests take a smaller sample in a run that leaves out the ``extended`` cases."""

_divisor = 1


def pytest_configure(config):
    global _divisor
    _divisor = 3 if "not extended" in config.getoption("markexpr") else 1


def sample_size(full):
    return max(1, full // _divisor)
