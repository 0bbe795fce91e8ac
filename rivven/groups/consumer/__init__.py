"""Groups of type `consumer` (KIP-848), in which the coordinator assigns the partitions. Pure.

The group state machine imports the module `groups` when it meets the first such group.

Terms
-----
- The *group epoch* rises when members or subscriptions change.
- A member's *target* is what it should get, and its *assignment* is what it holds now.
- A member's *epoch* is that of the last target which it has entered.
- A *plan* is one computation of all targets, and its *basis* is the inputs that it used. It is stored by a
  chain of `SetTargets` commands, its *parts*.
- A *duty* is a deadline by which a member must revoke partitions or, if it is classic, join or sync.
"""
