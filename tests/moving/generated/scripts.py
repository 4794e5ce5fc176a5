"""The script of a seed."""

from __future__ import annotations

from dataclasses import dataclass
from random import Random

from generated import family_scripts
from generated.acts import Act
from generated.family_scripts import FamilyScript
from generated.program import Program

# Seeds take the themes in turn, so that a few of them have all.
THEMES = family_scripts.THEMES


@dataclass
class Script:
    """Programs, and all that is done to them in order."""

    seed: int
    theme: str
    programs: list[Program]
    workflow_ids: list[str]
    acts: list[Act]


def draw_script(seed: int) -> Script:
    """The same seed gives the same script."""
    theme = THEMES[seed % len(THEMES)]
    drawn = FamilyScript(Random(seed), theme)
    return Script(seed, theme, drawn.programs, drawn.workflow_ids, drawn.acts)
