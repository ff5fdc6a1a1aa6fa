"""What a front end's own PyInstaller hook needs."""

from taskmq.integrations.pyinstaller import data_files, hook_dirs, modules
