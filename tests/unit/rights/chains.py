"""An `AuthorizerChain` for tests in which no role is suspended."""

from functools import partial

from rivven.rights.authorizer_chain import AuthorizerChain
from rivven.rights.roles import NoRoles

new_chain = partial(AuthorizerChain, suspended_roles_of=NoRoles().suspended_roles_of)
