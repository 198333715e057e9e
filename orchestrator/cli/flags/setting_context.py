"""Gives the settings of new services and containers access to the user's machine."""

import os

from swarm.specs.syntax.setting import SettingContext

from orchestrator.cli.flags.text_files import read_text
from orchestrator.cli.formatting import output


def user_context() -> SettingContext:
    return SettingContext(os.environ, read_text=read_text, warn=lambda text: output.note(f"Warning: {text}"))
