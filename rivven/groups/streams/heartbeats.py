"""StreamsGroupHeartbeat: how an instance of a Kafka Streams application joins, gets tasks and leaves. Pure.

Epochs, sessions and revocation are those of `consumer/heartbeats`, with tasks in place of partitions. A
streams group adds a topology, which all members share and which can change only while none is running, and a
run (see `group`). A run may begin with a delay, so that more members can join before tasks are assigned, and
any member can ask all others to end it.

Instead of a reply, a heartbeat may return work for the request's handler, which then submits it again: a
`Subscription` asks it to check the member's rights to the topics, and `Unassigned` to compute the target
assignment. A static member that is *away* has left for a restart, and keeps its tasks until its session ends.
"""

from __future__ import annotations

from collections import defaultdict
from functools import cache

from msgspec.structs import replace

from rivven.errors import ErrorCode, InvalidRequest, RivvenError
from rivven.groups.commands import MemberRequest, Subscription, Unassigned
from rivven.groups.consumer import heartbeats
from rivven.groups.consumer.heartbeats import AWAY, JOIN
from rivven.groups.consumer.reconciliation import Available, free_partitions
from rivven.groups.consumer.state_transition import ConsumerTransition
from rivven.groups.events import Key
from rivven.groups.streams.commands import StreamsHeartbeat, StreamsReply, TaskOffsets, TaskRole
from rivven.groups.streams.group import ApplicationRun, DelayTimed, StreamsGroup, StreamsMember
from rivven.groups.streams.topology import StreamsStatus


def heartbeat(
    transition: ConsumerTransition, request: MemberRequest
) -> StreamsReply | Subscription | Unassigned:
    """Decides a heartbeat. Returns the reply, or work that the caller must do before it asks again."""
    command = request.command
    group = transition.group
    assert isinstance(group, StreamsGroup)
    known = heartbeats.requesting_member(transition, command)
    if request.resolved and request.resolved.topics != request.resolved.subscription.names:
        raise RivvenError(
            "the user is not authorised for one of the topology's topics",
            ErrorCode.TOPIC_AUTHORIZATION_FAILED,
        )
    # `stages` has the epochs of all members, so this asks whether any member is not away.
    running = any(epoch != AWAY for epoch, _ in group.stages)
    run = group.run
    now = transition.now
    delay_ends_ms = _delay_end(transition, group)
    # The first member begins a new run. If it brings another topology, the static members that are away lose
    # their tasks, and the request is repeated once the topology is stored.
    if command.epoch == JOIN and not running:
        if command.topology != group.topology:
            transition.remove(list(group.members))
            transition.store(Key.TOPOLOGY, command.topology)
            return Unassigned(command)
        delay_ms = 0 if group.members else transition.setting("initial.rebalance.delay.ms")
        run = ApplicationRun(now.date_ms + delay_ms if delay_ms else 0)
        delay_ends_ms = now.steady_ms + delay_ms
    if command.shutdown and not run.shutdown_by:
        run = run._replace(shutdown_by=command.member_id)
    # A negative epoch means that the member leaves, for good or for a restart.
    if command.epoch < JOIN:
        transition.store(Key.RUN, run)
        heartbeats.leave(transition, command, known)
        return StreamsReply(command.epoch)
    member = _updated_member(group, command, known.instance_id)
    # A heartbeat leaves out the task offsets that have not changed.
    reported = zip(group.reports.get(command.member_id, TaskOffsets()), command.offsets, strict=True)
    transition.report = TaskOffsets(*(old if new is None else new for old, new in reported))
    pending_work = transition.admit(request, command.member_id, member)
    # Nothing is stored for a member whose right to the topics has yet to be checked.
    if not isinstance(pending_work, Subscription):
        transition.store(Key.RUN, run)
        if delay_ends_ms != group.delay_ends_ms:
            transition.volatile.append(DelayTimed(group.group_id, delay_ends_ms))
    return pending_work or _build_reply(
        transition, group, request, run, delayed=now.steady_ms < delay_ends_ms
    )


def _delay_end(transition: ConsumerTransition, group: StreamsGroup) -> int:
    """The end of the initial delay. A new coordinator repeats it if no member has got a task yet."""
    if group.delay_ends_ms is not None:
        return group.delay_ends_ms
    if not group.run.assign_from_ms or any(each.assigned for each in group.assignments.values()):
        return 0
    return transition.now.steady_ms + transition.setting("initial.rebalance.delay.ms")


def _updated_member(group: StreamsGroup, command: StreamsHeartbeat, instance_id: str | None) -> StreamsMember:
    """Returns the member with the heartbeat's fields. Raises RivvenError if its topology does not fit."""
    member = known = group.members.get(command.member_id)
    if topology := command.topology:
        if topology.epoch >= group.topology.epoch and topology != group.topology:
            raise RivvenError(
                "the streams group runs another topology; stop all its members first",
                ErrorCode.STREAMS_INVALID_TOPOLOGY_EPOCH,
            )
        member = StreamsMember(instance_id, topology_epoch=topology.epoch)
    assert member is not None
    timeout_ms = command.rebalance_timeout_ms
    member = replace(
        member,
        rack_id=command.rack_id or member.rack_id,
        client_id=command.client_id,
        client_host=command.client_host,
        rebalance_timeout_ms=member.rebalance_timeout_ms if timeout_ms == -1 else timeout_ms,
        process_id=command.process_id or member.process_id,
        endpoint=command.endpoint or member.endpoint,
        tags=member.tags if command.tags is None else command.tags,
    )
    if known and not member.may_take_over_from(known):
        raise InvalidRequest("a streams group's member cannot change its process id or its topology epoch")
    return member


def _build_reply(
    transition: ConsumerTransition,
    group: StreamsGroup,
    request: MemberRequest,
    run: ApplicationRun,
    *,
    delayed: bool,
) -> StreamsReply | Unassigned:
    """Reconciles an admitted member's tasks, and builds the reply with the group's statuses."""
    # The basis holds the task layout and hosts. There is none until this coordinator has computed a target
    # assignment for the present topology.
    if group.basis is None:
        return Unassigned(request.command)
    member_id = request.command.member_id
    (layout, hosts) = group.basis.outline
    member = group.members[member_id]
    statuses = layout.problem.copy()
    missing = layout.missing
    if stale := member.topology_epoch < group.topology.epoch:
        # A member with a stale topology did not ask for these topics, so none is created on its behalf.
        missing = ()
        statuses[StreamsStatus.STALE_TOPOLOGY] = f"the topology has epoch {group.topology.epoch}"
    if delayed:
        statuses[StreamsStatus.ASSIGNMENT_DELAYED] = "the group waits for more members"
    if run.shutdown_by:
        statuses[StreamsStatus.SHUTDOWN_APPLICATION] = (
            f"member {run.shutdown_by} has asked all members to stop"
        )
    # A member with a stale topology gets no new task, and nobody does during the initial delay.
    available = (lambda _role, _indexes: []) if stale or delayed else _available_task_filter(group, member_id)
    assignment, must_send = heartbeats.reconcile_member(transition, request, member, available)
    must_send |= request.command.owned is not None  # A client resends only `owned` after a lost response.
    interval_ms = transition.setting("heartbeat.interval.ms")
    assigned = assignment.assigned if must_send else None
    return StreamsReply(assignment.epoch, interval_ms, assigned, statuses, missing, group.target.epoch, hosts)


def _available_task_filter(group: StreamsGroup, member_id: str) -> Available:
    """Returns a filter for the tasks that the member may take now.

    A task is active on one member only. A process holds a task only once, because it locks its directory.
    """

    @cache
    def locked() -> dict[str, set[int]]:
        """By subtopology: the tasks that other threads of the member's process hold or are revoking."""
        tasks = defaultdict[str, set[int]](set)
        process_id = group.members[member_id].process_id
        for other, assignment in group.assignments.items():
            if other != member_id and group.members[other].process_id == process_id:
                for role, indexes in (*assignment.assigned.items(), *assignment.revoking.items()):
                    tasks[role.subtopology].update(indexes)
        return tasks

    def available(role: TaskRole, indexes: frozenset[int]) -> list[int]:
        own = group.assignments[member_id]
        indexes = indexes - locked()[role.subtopology]
        # A task keeps its role within an epoch, even if the next target is known.
        if own.epoch == group.target.epoch:
            indexes = indexes.difference(own.assigned.get(TaskRole(role.subtopology, not role.active), ()))
        return free_partitions(group, own, role, indexes) if role.active else sorted(indexes)

    return available
