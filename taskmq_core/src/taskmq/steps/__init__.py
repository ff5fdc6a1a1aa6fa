"""Steps: a job records its progress, and resumes from it after a wait or a crash.

Tasks use `taskmq.steps.methods.StepMethods` through `taskmq.current_task`. The other modules load
when a job first needs them.
"""
