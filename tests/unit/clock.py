"""A clock that stands still until a test moves it."""


class ManualClock:
    def __init__(self, ms=1_000_000):
        self.ms = ms

    def now_ms(self):
        return self.ms

    def expiry_ms(self):
        return self.now_ms()

    def monotonic(self):
        return self.ms / 1000


class WanderingClock:
    """A simulated node's clock. Its wall time drifts and leaps, and `monotonic` follows `world`'s.

    `expiry_ms` is as careless as the wall time. Wrap this clock in an `AgreedClock` to get a broker's.
    """

    def __init__(self, world, drift=0.0):
        self.world, self.drift, self.offset_ms = world, drift, 0
        self._began = world.monotonic()

    def leap(self, ms):
        self.offset_ms += ms

    def mend(self):
        self.offset_ms, self._began = 0, self.world.monotonic()

    def now_ms(self):
        drifted_ms = (self.world.monotonic() - self._began) * self.drift * 1000
        return self.world.now_ms() + self.offset_ms + round(drifted_ms)

    def expiry_ms(self):
        return self.now_ms()

    def monotonic(self):
        return self.world.monotonic()
