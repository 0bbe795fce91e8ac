"""Refuses a request that would act elsewhere than its sender's Kafka connections do.

A command or an SDK client speaks both protocols, and their logins can lead to different realms. For example,
a listener may select a namespace, or the profile may have an `admin.token` of another one. The client says
in a header what it knows of its Kafka login:

- a realm, which is compared with that of the request;
- `SAME_LOGIN`, after which only a listener can make a difference;
- `UNKNOWN`.

If that is not enough, the answer is 428. The client then asks a broker, and repeats the request with the
realm. So most clients never open a connection for this. The header grants nothing, and a request without it
is not compared.
"""

from __future__ import annotations

from rivven.http.admin.problem_details import Problem, ProblemCode
from rivven.http.admin.routes import AdminRequest, AnyRoute
from rivven.text import truncate_text
from rivven_shared.realms import ROOT_WORD, SAME_LOGIN, UNKNOWN, describe_realm, lies_in

_SHOWN_LENGTH = 61  # that of the longest namespace


def require_same_realm(route: AnyRoute, call: AdminRequest, claim: str, *, listeners_select: bool) -> None:
    """Raises a 422 or 428 problem unless an authorised request acts where `claim`, the header, says.

    `listeners_select` is whether a Kafka listener can lead a login into a namespace that it does not name.
    """
    acting, own = call.chosen, call.identity.principal.realm
    has_tenants = call.translation is not None
    if not route.in_realms or not has_tenants or _path_names_realm(call):
        return
    is_implied = not own or ("/" in acting and "/" not in own)
    if claim == UNKNOWN or (claim == SAME_LOGIN and listeners_select and is_implied):
        raise Problem(
            428, "say in Rivven-Kafka-Realm where your Kafka login acts", code=ProblemCode.KAFKA_REALM_NEEDED
        )
    kafka = "" if claim == ROOT_WORD else truncate_text(claim, _SHOWN_LENGTH)
    if claim == SAME_LOGIN or lies_in(kafka, acting):
        return
    raise Problem(
        422,
        f"this login acts in {describe_realm(kafka)} over Kafka's protocol, but this request would act in"
        f" {describe_realm(acting)}: use credentials that lead to one place",
        code=ProblemCode.REALMS_DIFFER,
        facts={"kafka": kafka, "request": acting},
    )


def _path_names_realm(call: AdminRequest) -> bool:
    """Whether the path itself names where the request acts, which the caller then means."""
    return "namespace" in call.path or call.path.get("tenant") == call.chosen
