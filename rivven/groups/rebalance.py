"""How a classic group gets from one generation to the next. Pure.

| state               | the group waits for                        | and then                     |
|---------------------|--------------------------------------------|------------------------------|
| Empty               | a member to join                           | `prepare`                    |
| PreparingRebalance  | all members' JoinGroup, or the timeout     | `complete` answers the joins |
| CompletingRebalance | the leader's SyncGroup with the assignment | it is stored: Stable         |
| Stable              | a member to join, change, leave or expire  | `prepare`                    |

Members learn of a rebalance from the answers to their heartbeats and syncs. Every member that has joined must
sync within the rebalance timeout, or it is removed and the group rebalances again. Of the states, only Stable
and Empty are stored.

Each function takes steps in a `Transition`, which holds a copy of the group and collects events and replies.
`group.joining` and `group.syncing` have the tickets of the requests that wait for those replies.
"""

from __future__ import annotations

from rivven.errors import ErrorCode
from rivven.groups.group import GroupState
from rivven.groups.state_transition import Transition


def prepare(transition: Transition) -> None:
    """Start a rebalance; a group that was empty first waits for more members to come."""
    group = transition.group
    now = transition.now.steady_ms
    for member_id in list(group.syncing):
        transition.refuse_waiting(member_id, ErrorCode.REBALANCE_IN_PROGRESS)
        transition.renew_session(member_id)
    group.unsynced.clear()
    group.sync_deadline = None
    was_empty = group.state is GroupState.EMPTY
    transition.set_state(GroupState.PREPARING)
    if not was_empty:
        group.join_deadline = now + group.rebalance_timeout_ms()
        complete_if_all_joined(transition)
    elif transition.settings.initial_delay_ms == 0:
        complete(transition)
    else:
        delay = transition.settings.initial_delay_ms
        group.join_deadline = now + delay
        group.initial_delay_left_ms = max(group.rebalance_timeout_ms() - delay, 0)
        group.newcomer = False


def prepare_or_complete(transition: Transition) -> None:
    """Membership changed: start a rebalance, or see whether the running one is complete now."""
    if transition.group.state is GroupState.PREPARING:
        complete_if_all_joined(transition)
    else:
        prepare(transition)


def complete_if_all_joined(transition: Transition) -> None:
    """Complete the join phase, unless a member has yet to rejoin or the initial delay is still running."""
    group = transition.group
    if group.state is GroupState.PREPARING and group.initial_delay_left_ms is None and group.all_joined:
        complete(transition)


def join_deadline_passed(transition: Transition) -> None:
    """End the wait for joins, unless new members during the initial delay extend it."""
    group = transition.group
    left = group.initial_delay_left_ms
    if left and group.newcomer:
        delay = min(transition.settings.initial_delay_ms, left)
        group.newcomer = False
        group.initial_delay_left_ms = left - delay
        group.join_deadline = transition.now.steady_ms + delay
        return
    complete(transition)


def sync_deadline_passed(transition: Transition) -> None:
    """Remove the members that joined but never asked for their assignment, and rebalance the rest."""
    group = transition.group
    group.sync_deadline = None
    if not group.unsynced:
        return
    for member_id in list(group.unsynced):
        transition.remove(member_id)
    prepare(transition)


def complete(transition: Transition) -> None:
    """Begin the next generation with the joined members; absent static members keep their place."""
    group = transition.group
    for member_id in [*group.members]:
        if member_id not in group.joining and group.members[member_id].instance_id is None:
            transition.remove(member_id)
    if group.members and not _leader_has_joined(transition):
        # Only absent static members are left: wait until they come back or their sessions expire.
        group.join_deadline = transition.now.steady_ms + group.rebalance_timeout_ms()
        group.initial_delay_left_ms = None
        return
    group.generation += 1
    group.join_deadline = None
    group.initial_delay_left_ms = None
    if not group.members:
        group.protocol = None
        transition.set_state(GroupState.EMPTY)
        transition.store()
        return
    group.protocol = group.select_protocol()
    transition.set_state(GroupState.COMPLETING)
    group.unsynced = set(group.joining)
    group.sync_deadline = transition.now.steady_ms + group.rebalance_timeout_ms()
    joining = group.joining
    group.joining = {}
    for member_id, ticket in joining.items():
        transition.renew_session(member_id)
        transition.answer_join(member_id, ticket)


def _leader_has_joined(transition: Transition) -> bool:
    """Whether the leader has joined. An absent leader is replaced by a member that has joined."""
    group = transition.group
    if group.leader not in group.joining:
        successor = next(iter(group.joining), None)
        if successor is None:
            return False
        group.leader = successor
    return True
