"""What is known about a whole project: its modules, apps and tasks."""
