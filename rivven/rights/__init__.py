"""Authorization and limits: ACLs, roles, Cedar policies, quotas and allowed networks.

Terms
-----
- A *subject* is the authenticated caller.
- An *action* is an operation on a resource, which has a type and a name.
- An *engine* is one authorizer: ACLs, roles or Cedar policies. A *decision* is its answer about an action.
- A token's *scope* is a list of permissions and role names that limits what the token may do.
- A *view* caches the decisions for one caller: its principals (user, groups and roles) and its address.
- A *remedy* is a new ACL or role that would allow a denied action.
- A *candidate* is a set of ACLs, roles and policies that is evaluated, but not enforced.
"""
