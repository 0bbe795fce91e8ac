"""Revoking all that the access report calls unused does no harm, whatever the rights and the history.

Every request of the history gets the same answer, nobody may do more, and stored settings keep their rights.
Needless grants are called unused. Every third seed plays in a tenant with two namespaces.
Every second one adds rights that no recorded decision names, such as those of a group that was joined later.
"""

import inspect
import sys
import textwrap

import pytest

from rivven.http.admin.audit.audit_implicit_rights import NeedSurvey
from rivven_client.audit.access_verdicts import AccessJudge
from rivven_client.audit.needed_access import Objections
from rivven_client.audit.usage import TrailUses
from tests.seeds import seeds
from tests.simulation.rights.plans import Drawing, check_revoking
from tests.simulation.rights.world import RightsWorld

SEEDS = seeds(30)


async def run(seed, *, indirect=False):
    drawing = Drawing(seed, in_tenant=seed % 3 == 2)
    plan = drawing.with_indirect_rights() if indirect else drawing.plan
    world = RightsWorld(plan)
    report = await world.report_after_history()
    assert report["covered"], report["gaps"]
    check_revoking(plan, report, world.allowed, world.revoke, plan.all_requests())


@pytest.mark.slow
@pytest.mark.parametrize("seed", SEEDS)
async def test_revoking_all_that_is_called_unused_changes_no_answer_and_opens_nothing(seed):
    await run(seed, indirect=seed % 2 == 1)


MORE, HISTORY, SETTING = "somebody may do more", "gets another answer", "a setting has lost a right"
NEEDLESS = "needless, but not called unused"

# Each rule: the method that has it, its text there, what takes it out, the harm, and a seed that shows it.
RULES = {
    "a Deny names the role": (NeedSurvey._needs_of_denials, '("Role:", "Group:")', '"Group:"', MORE, 16),
    "a forbid names the role": (NeedSurvey._needs_of_policies, '"denial"', '"permit"', MORE, 0),
    "a forbid spares the role": (NeedSurvey._needs_of_policies, '"denial"', '"nothing"', HISTORY, 128),
    "a permit excepts the role": (NeedSurvey._needs_of_policies, '"condition"', '"permit"', MORE, 16),
    "a user takes its roles along": (Objections._keep_users, '("user", ', '("nobody", ', MORE, 0),
    "a user leaves a denied group": (
        NeedSurvey._needs_of_denials,
        '("Role:", "Group:")',
        '"Role:"',
        MORE,
        474,
    ),
    "a user leaves a group's role": (
        Objections._keep_users,
        "self._users_in.get(member, [member])",
        "[member]",
        MORE,
        0,
    ),
    "the last ACL": (Objections.to_last_acls, '"open" not in self._needs', "True", MORE, 3),
    "the last ACLs together": (
        Objections.to_last_acls,
        "names in staying",
        "names in staying or patterns.count(names) > 1",
        MORE,
        28,
    ),
    "a wider ACL stays": (Objections.to_last_acls, "names.wider_patterns()", "()", NEEDLESS, 1),
    "a Deny stays": (NeedSurvey._needs_of_denials, "if is_open", "if False", NEEDLESS, 3),
    "dead letters": (NeedSurvey.all, "self._needs_of_dead_letters(surveyed)", "()", SETTING, 1),
    "dead letters read their source": (NeedSurvey._needs_of_dead_letters, "tuple(to_read)", "()", SETTING, 1),
    "transforms": (NeedSurvey.all, "self._needs_of_transforms(surveyed)", "()", SETTING, 2),
    "transforms lift masks": (
        NeedSurvey._needs_of_transforms,
        "isinstance(rule.config, MaskField)",
        "False",
        SETTING,
        2,
    ),
    "bridges": (NeedSurvey.all, "self._needs_of_bridges()", "()", SETTING, 3),
    "sources": (NeedSurvey._needs_of_sources, "if runner:", "if False:", SETTING, 0),
    "forgotten sources": (NeedSurvey._needs_of_sources, ", *stored", "", SETTING, 33),
    "runners without a grant": (NeedSurvey._needs_of_sources, "tuple(sorted(allowed))", "()", SETTING, 91),
    "a setting's user": (Objections._keep_login, '("user", ', '("nobody", ', SETTING, 7),
    "a setting's token": (Objections._keep_login, 'need["tokens"]', "()", SETTING, 3),
    "a setting's groups": (Objections._keep_grants, "{*holders,", "{holders[0],", SETTING, 0),
    "a setting's share in User:*": (Objections._keep_grants, ', "user:*"', "", SETTING, 0),
    "a role in a setting's scope": (Objections._keep_grants, 'need["scope_roles"]', "()", SETTING, 3),
    "internal topics need Alter": (
        NeedSurvey.all,
        "self._needs_of_internal_topics(surveyed)",
        "()",
        HISTORY,
        12,
    ),
    "an idempotent producer's start": (
        AccessJudge._last_matching_request,
        '"only produce"',
        '"nothing"',
        HISTORY,
        2,
    ),
    "an ACL for one address implies nothing": (
        TrailUses._implied_requests,
        "if for_one_address or",
        "if",
        HISTORY,
        70,
    ),
    "a policy implies nothing": (TrailUses._implied_requests, "in self.by_policy", "in ()", HISTORY, 226),
    "another login implies nothing": (
        TrailUses.allowed,
        'decision._replace(rule="") not in implied',
        "all(each[:2] + each[5:] != decision[:2] + decision[5:] for each in implied)",
        HISTORY,
        23,
    ),
}

INDIRECT_RULES = {
    "a permit serves a setting": (Objections._grants_giving, "self.named_by_policy", "()", SETTING, 0),
    "today's groups": (TrailUses.allowed, "groups_today.get(who, ())", "()", HISTORY, 0),
    "a policy may decide by now": (AccessJudge._judge_membership, "in self._active", "in ()", HISTORY, 0),
    "a quiet topic's mask": (NeedSurvey.all, "self._needs_of_masks(surveyed)", "()", SETTING, 0),
    "a scope needs a right on users": (Objections.unrecorded_rights, ", _REACH_USERS", "", HISTORY, 2),
    "a runner has several groups": (
        Objections._keep_possible_runners,
        "runners.update(groups)",
        "pass",
        SETTING,
        1,
    ),
}


def take_out(monkeypatch, method, text, replacement):
    source = textwrap.dedent(inspect.getsource(method))
    assert source.count(text) == 1, f"{method.__qualname__} no longer has {text!r} once"
    module, changed = sys.modules[method.__module__], {}
    exec(f"from __future__ import annotations\n{source.replace(text, replacement)}", vars(module), changed)
    owner = getattr(module, method.__qualname__.partition(".")[0])
    monkeypatch.setattr(owner, method.__name__, changed[method.__name__])


@pytest.mark.slow
@pytest.mark.parametrize("rule", RULES | INDIRECT_RULES)
async def test_revoking_does_harm_if_a_rule_of_the_report_is_taken_out(rule, monkeypatch):
    method, text, replacement, harm, seed = (RULES | INDIRECT_RULES)[rule]
    await run(seed, indirect=rule in INDIRECT_RULES)
    take_out(monkeypatch, method, text, replacement)
    with pytest.raises(AssertionError, match=harm):
        await run(seed, indirect=rule in INDIRECT_RULES)
