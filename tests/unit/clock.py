"""A clock that stands still until a test moves it."""


class ManualClock:
    def __init__(self, ms=1_000_000):
        self.ms = ms

    def now_ms(self):
        return self.ms

    def monotonic(self):
        return self.ms / 1000
