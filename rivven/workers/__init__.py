"""Work that must not run on the event loop: worker processes for loops over records, and threads for I/O.

`pool` is the broker's side of the worker processes, `process` is their own, and `jobs` is what crosses the
pipe between them. `registry` knows which jobs there are. `threads` is the interface to threads.
"""
