"""The settings of the provider `ldap`, checked as far as that needs no server."""

from __future__ import annotations

import re
from pathlib import Path
from typing import Literal, Self

import ldap.dn
from pydantic import Field, field_validator, model_validator

from rivven.ldap.entries import comparable
from rivven.plugins import PluginSettings, Secret

_URL = re.compile(r"ldaps?://([\w.-]+|\[[0-9A-Fa-f:.]+\])(:[1-9]\d{0,4})?/?", re.ASCII)
_ATTRIBUTE = r"[A-Za-z][A-Za-z0-9-]*"
_TEMPLATE = re.compile(rf"({_ATTRIBUTE})=\{{name\}}, *([^{{}}]+)")
_COMPARISON = re.compile(r"\([\w.;:-]+[~<>]?=(?:[^()\\\0]|\\[0-9A-Fa-f]{2})*\)")
_COMBINATION = re.compile(r"\((?:[&|]\0+|!\0)\)")


class LdapSettings(PluginSettings):
    """docs/reference/ldap.md describes each key."""

    urls: list[str] = Field(min_length=1)
    ca_path: Path | None = Field(default=None, strict=False)
    server_timeout_secs: float = Field(default=2, gt=0, le=60)
    bind_dn: str | None = None
    bind_password: Secret | None = None
    user_base: str | None = None
    user_dn: str | None = None
    name_attribute: str = Field(default="uid", pattern=f"^{_ATTRIBUTE}$")
    user_filter: str = "(objectClass=*)"
    group_base: str | None = None
    groups_by: Literal["search", "memberOf"] = "search"
    member_attribute: Literal["member", "uniqueMember", "memberUid"] = "member"
    nested_groups: bool = True

    @property
    def user_attribute(self) -> str:
        """The attribute that holds a user's name."""
        return self.user_dn.partition("=")[0] if self.user_dn else self.name_attribute

    @property
    def user_folder(self) -> str:
        """The DN below which the users are."""
        return self.user_base or (self.user_dn or "").partition(",")[2].lstrip()

    def shared(self) -> dict[str, object]:
        """The settings that decide names and groups, in one spelling, and without those that have no effect.

        Each node may have its own servers, authorities and account. But without any account, a node never
        notices that a user has left.
        """
        found: dict[str, object] = {
            "bind_dn": "set" if self.bind_dn else None,
            "user_base": _one_spelling(self.user_base),
            "user_dn": _one_spelling(self.user_dn),
            "user_filter": self.user_filter,
            "group_base": _one_spelling(self.group_base),
        }
        if self.user_base:
            found["name_attribute"] = self.name_attribute.lower()
        if self.group_base:
            found["groups_by"] = self.groups_by
            found["nested_groups"] = self.nested_groups and self.member_attribute != "memberUid"
        if self.group_base and self.groups_by == "search":
            found["member_attribute"] = self.member_attribute
        return found

    @field_validator("urls")
    @classmethod
    def _check_urls(cls, urls: list[str]) -> list[str]:
        if not all(map(_URL.fullmatch, urls)):
            raise ValueError("each must be ldaps://HOST[:PORT], or ldap://HOST[:PORT] for StartTLS")
        return urls

    @field_validator("user_base", "group_base")
    @classmethod
    def _check_dn(cls, dn: str | None) -> str | None:
        if dn is not None and not (dn and ldap.dn.is_dn(dn)):
            raise ValueError("must be a DN, such as ou=people,dc=example,dc=com")
        return dn

    @field_validator("user_dn")
    @classmethod
    def _check_template(cls, template: str | None) -> str | None:
        if template is not None and not (
            (parts := _TEMPLATE.fullmatch(template)) and ldap.dn.is_dn(parts[2])
        ):
            raise ValueError("must be a DN that begins with the name, such as uid={name},dc=example,dc=com")
        return template

    @field_validator("user_filter")
    @classmethod
    def _check_filter(cls, text: str) -> str:
        if "{name}" in text:
            raise ValueError("must not contain {name}: the comparison of name_attribute is added to it")
        if not _is_filter(text):
            raise ValueError("must be one LDAP filter in parentheses, such as (objectClass=person)")
        return text

    @model_validator(mode="after")
    def _check_combination(self) -> Self:
        given = self.model_fields_set
        if (self.user_base is None) == (self.user_dn is None):
            raise ValueError("set either user_base, to search for users, or user_dn, a template of their DNs")
        if bool(self.bind_dn) != (self.bind_password is not None):
            raise ValueError("bind_dn and bind_password need each other")
        if self.user_base and not self.bind_dn:
            raise ValueError("user_base needs bind_dn and bind_password, the account that searches")
        if self.user_dn and "name_attribute" in given:
            raise ValueError("name_attribute has no effect with user_dn, which names the attribute itself")
        if self.group_base is None and (idle := given & {"groups_by", "member_attribute", "nested_groups"}):
            raise ValueError(f"{min(idle)} needs group_base")
        if self.groups_by == "memberOf" and "member_attribute" in given:
            raise ValueError("member_attribute has no effect with groups_by: memberOf")
        if self.member_attribute == "memberUid" and self.nested_groups and "nested_groups" in given:
            raise ValueError("groups that list their members by memberUid cannot be nested")
        return self


def _one_spelling(dn: str | None) -> str | None:
    return None if dn is None else repr([sorted(part) for part in comparable(dn)])


def _is_filter(text: str) -> bool:
    """Whether the text is exactly one filter. Each filter in it is reduced to a NUL, from the inside out."""
    if "\0" in text:
        return False
    text, found = _COMPARISON.subn("\0", text)
    while found:
        text, found = _COMBINATION.subn("\0", text)
    return text == "\0"
