"""Random programs, each run on Temporal alone and with moves in its middle.

    seed ─▶ program ─▶ script of acts ─▶ run on Temporal alone ─▶ outcome
                                      └▶ run with the command ──▶ the same outcome

Programs wait at gates, and a script opens one only when all workflows have come to theirs. So time
decides in which state a move finds a workflow, but never the outcome.
"""
