"""A bridge in the metadata machine, and the commands that make it follow."""

from uuid import UUID, uuid4

from rivven.cluster.metadata.mirrors.bridges import Bridge, Bridges
from rivven.features.bridges.mirror_plan import plan_topics

ID, THEIRS = UUID(int=1), UUID(int=2)
WEST = Bridge("west", ID, "source:9093", "source", {"digest": b"sealed"}, ("orders*", "__named"))


def run(machine, command):
    """Every event goes through its record."""
    outcome = machine.decide(command, 1, 1_000)
    for event in outcome.events:
        machine.apply(machine.decode(machine.encode(event)))
    return outcome.replies[0][1]


def follow(machine, **found):
    image = machine.image
    defaults = image.broker.topic_defaults({})
    plan = plan_topics(image.of(Bridges).by_name["west"], found, image, defaults, uuid4)
    for _, command in plan.commands:
        run(machine, command)
    return plan
