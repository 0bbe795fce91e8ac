"""The parts of `rivven apply`, imported when it runs. A new kind is a `Handler` in `handlers.HANDLERS`."""
