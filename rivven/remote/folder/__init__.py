"""A *backup folder*: a directory, such as a mounted volume, that serves one machine as its bucket.

The broker calls `bucket`, which has a `worker` process run `objects` on the `files` of the folder. So the
broker's own process never touches the folder, and cannot hang with it. `preparation` makes a directory a
backup folder, and `errors` names what can be wrong with one.
"""
