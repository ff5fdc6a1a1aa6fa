"""Find the relevant files of a project and gather their facts, before any rule runs."""
