"""Notes what the throttling of requests reports."""


class Heard:
    def __init__(self) -> None:
        self.quotas: list[str] = []

    def throttled(self, quota: str, seconds: float) -> None:
        self.quotas.append(quota)
