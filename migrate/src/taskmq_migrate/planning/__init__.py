"""Plan a conversion to the native API so that the project works after every step.

Tasks go first, each as a whole. Calls follow once their task is native. The app, its settings and
the command lines go last and together, and only if a trial run of all rules leaves nothing behind.
"""
