"""The wording of objections to a restart."""

from rivven_shared.restart_findings import judge_restarts, restart_objections

PROBLEM = {"reason": "line 1: wrong\nline 4: wrong", "hint": "correct the users file", "unreachable": False}
NODE = {"id": 2, "verdict": "would_fail", "problems": [PROBLEM]}


def test_several_mistakes_of_a_file_make_one_line():
    [finding] = judge_restarts([NODE])
    assert finding.text.endswith("would not start again: line 1: wrong; line 4: wrong")


def test_verdict_that_outlasts_its_repair_says_how_to_get_a_new_one():
    [finding] = judge_restarts([NODE])
    assert finding.remedy == "correct the users file; then run `rivven cluster check-restart`"
    [of_that_command] = restart_objections(NODE)
    assert of_that_command.remedy == "correct the users file"
