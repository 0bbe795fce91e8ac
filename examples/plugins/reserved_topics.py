# reserved_topics.py
from collections.abc import Sequence

from rivven.plugins import Action, Decision, Operation, PluginSettings, ResourceType, Subject


class ReservedTopics:
    class Settings(PluginSettings):
        prefix: str
        group: str

    def __init__(self, settings: Settings) -> None:
        self.settings = settings

    def authorize(self, subject: Subject, actions: Sequence[Action]) -> list[Decision]:
        return [self.decide(subject, action) for action in actions]

    def authorize_any(self, subject: Subject, operation: Operation, resource_type: ResourceType) -> Decision:
        return Decision.no_opinion("only some topics are reserved")

    def decide(self, subject: Subject, action: Action) -> Decision:
        writes = action.resource_type is ResourceType.TOPIC and action.operation is Operation.WRITE
        reserved = action.resource_name.startswith(self.settings.prefix)
        if writes and reserved and self.settings.group not in subject.groups:
            return Decision.deny(f"only the group {self.settings.group} writes here")
        return Decision.no_opinion("not reserved")
