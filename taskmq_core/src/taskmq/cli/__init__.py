"""The ``taskmq`` command line: `parser` and `options` define the commands; other modules run
them.
"""
