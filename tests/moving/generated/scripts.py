"""The script of a seed."""

from __future__ import annotations

from dataclasses import dataclass
from random import Random

from generated import family_scripts
from generated.acts import Act
from generated.family_scripts import FamilyScript
from generated.program import Program
from generated.schedule_scripts import BackfillScript, draw_timely

# Seeds take the themes in turn, so that a few of them have all.
THEMES = (*family_scripts.THEMES, "backfill", "timely")


@dataclass
class Script:
    """Programs, and all that is done to them in order."""

    theme: str
    programs: list[Program]
    # Those that are known beforehand.
    workflow_ids: list[str]
    acts: list[Act]


def draw_script(seed: int) -> Script:
    """The same seed gives the same script. Only the days of backfills follow the calendar."""
    random = Random(seed)
    turn, at = divmod(seed, len(THEMES))
    theme = THEMES[at]
    if theme == "timely":
        return Script(theme, [], [], draw_timely(random, turn))
    if theme == "backfill":
        backfills = BackfillScript(random, turn)
        return Script(theme, [], backfills.workflow_ids, backfills.acts)
    family = FamilyScript(random, theme)
    return Script(theme, family.programs, family.workflow_ids, family.acts)
