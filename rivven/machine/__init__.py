"""State machines: pure decisions, journaled events, and the runners that connect them to time and disk.

Nothing here knows what any particular state machine decides.

Terms
-----
- A state machine *decides* a command without changing its state. The *outcome* has the replies, and the
  *events* that change the state when they are applied.
- *Durable* events are journaled, and replayed at a start. *Volatile* events (heartbeats, deadlines, waiting
  members) change only the copy of the machine that decides commands, and are lost on a restart or a journal
  failure.
- A *ticket* is the number of a command that waits for its reply. A later command may answer it.
- A *wake* is the command that a timer sends.
- A *journal* stores the events of each command as one *entry*, and *hands out* the entries that it has
  committed. A *snapshot* is the records that recreate a state without its history.
- A runner keeps the machine twice. The *speculative* one has seen every decision, and the *committed* one
  only the committed entries.
- In a journal's file, a *frame* is one append, and its *payload* has the records. The frame also holds the
  *durable end*: the position up to which the file was synced when the frame was written.
"""
