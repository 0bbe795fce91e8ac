"""Says what a change would destroy or skip, for the command, `apply` and the console alike.

The modules are pure. Each caller reads offsets and settings with its own client and its user's rights, and
gets a list of `Effect`, which it shows before it asks.
"""
