"""Names in certificates become principals as Kafka's rules say, or nobody gets in."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from rivven.identity.principal_rules import (
    DN_CHARACTERS_MAX,
    CertificateNames,
    MappedName,
    PrincipalRules,
    RuleError,
    Unmapped,
    name_mapping,
)

DN = "CN=Duke,OU=ServiceUsers,O=Org,L=Unknown,ST=Unknown,C=Unknown"

# From KIP-371 and Kafka's SslPrincipalMapperTest: distinguished name, rules, result.
KAFKA = [
    ("CN=Duke,OU=ServiceUsers,O=Org,C=US", ["RULE:^CN=(.*?),OU=ServiceUsers.*$/$1/L"], "duke"),
    (
        "CN=Duke,OU=SME,O=mycp,L=Fulton,ST=MD,C=US",
        ["RULE:^CN=(.*?),OU=(.*?),O=(.*?),L=(.*?),ST=(.*?),C=(.*?)$/$1@$2/L"],
        "duke@sme",
    ),
    ("cn=duke,ou=sme,dc=mycp,dc=com", ["RULE:^cn=(.*?),ou=(.*?),dc=(.*?),dc=(.*?)$/$1@$2/U"], "DUKE@SME"),
    ("OU=JavaSoft,O=Sun,C=US", ["RULE:^CN=(.*?),.*$/$1/", "DEFAULT"], "OU=JavaSoft,O=Sun,C=US"),
    ("CN=JDuke,OU=JavaSoft", ["RULE:^CN=([^,ADEFLTU,]+)(,.*|$)/$1/"], None),
    ("CN=duke", ["RULE:.*/no digits $9 here/"], "no digits $9 here" * 2),
    ("CN=duke", ["RULE:^CN=(.*)$/\\$1\\/x/"], "$1/x"),
    ("CN=ab", ["RULE:^CN=(a)(b)$/$2$1$12/"], "baa2"),
]


# What java.util.regex answers: only ASCII counts, unless a pattern says (?u) or (?U), which Python has not.
JAVA = [
    (r"CN=\w+", "CN=bob_1", True),
    (r"CN=\w+", "CN=bøb", False),
    (r"CN=\W+", "CN=øé", True),
    (r"CN=\d+", "CN=12", True),
    (r"CN=\d+", "CN=١٢", False),
    (r"CN=a\sb", "CN=a b", True),
    (r"CN=a\sb", "CN=a\u00a0b", False),
    (r"CN=(?:é\b.*)", "CN=éa", True),
    (r"(?i)cn=k", "CN=K", True),
    (r"(?i)cn=k", "CN=\u212a", False),
    (r"(?i)cn=é", "CN=É", False),
]


@pytest.mark.parametrize(("pattern", "name", "matches"), JAVA)
def test_principal_rules_match_only_ascii_letters_and_digits(pattern: str, name: str, matches: bool) -> None:
    assert isinstance(PrincipalRules([f"RULE:{pattern}/x/"]).apply(name), MappedName) is matches


@pytest.mark.parametrize(("name", "rules", "expected"), KAFKA)
def test_principal_rules_map_names_as_kafka_does(name: str, rules: list[str], expected: str | None) -> None:
    found = PrincipalRules(rules).apply(name)
    assert (found.name if isinstance(found, MappedName) else None) == expected


def test_first_matching_principal_rule_wins_and_is_reported() -> None:
    rules = PrincipalRules(["RULE:^CN=x$/x/", "RULE:^CN=(Duke),.*$/$1/U", "DEFAULT"])
    assert rules.apply(DN) == MappedName("DUKE", "RULE:^CN=(Duke),.*$/$1/U")
    assert rules.apply("O=Org") == MappedName("O=Org", "DEFAULT")


def test_principal_mapping_reports_the_rule_and_resulting_name_when_a_backslash_is_missing() -> None:
    """confluent-kubernetes-examples#133: in YAML ``\\s`` had lost its backslash."""
    assert PrincipalRules(["RULE:^CN[s]?=(s?)(.*)$/$2/"]).apply("CN=sr") == MappedName(
        "r", "RULE:^CN[s]?=(s?)(.*)$/$2/"
    )


@pytest.mark.parametrize(
    "rule",
    [
        "RULE:(/x/",
        "RULE:a/b",
        "rule:a/b/",
        "RULE:a/b/X",
        "",
        "default",
        "RULE:" + "a" * 2000 + "/b/",
        "RULE:(?u)a/b/",
    ],
)
def test_malformed_principal_rule_is_refused(rule: str) -> None:
    with pytest.raises(RuleError):
        PrincipalRules([rule])


def test_principal_rules_limit_the_rule_count_and_the_name_length() -> None:
    with pytest.raises(RuleError, match="1 to 64"):
        PrincipalRules([])
    with pytest.raises(RuleError, match="1 to 64"):
        PrincipalRules(["DEFAULT"] * 65)
    assert isinstance(PrincipalRules(["DEFAULT"]).apply("x" * (DN_CHARACTERS_MAX + 1)), Unmapped)
    assert isinstance(PrincipalRules(["RULE:.*//"]).apply("CN=x"), Unmapped), "nobody is called nothing"


NAMES = CertificateNames(DN, ("Duke",), ("Duke.Example.com",), ("spiffe://example.com/duke",))


@pytest.mark.parametrize(
    ("kind", "name"),
    [
        ("distinguished_name", DN),
        ("common_name", "Duke"),
        ("san_dns", "duke.example.com"),
        ("san_uri", "spiffe://example.com/duke"),
    ],
)
def test_name_mapping_reports_the_certificate_field_that_it_used(kind: str, name: str) -> None:
    assert name_mapping(kind)(NAMES) == MappedName(name, kind)


@pytest.mark.parametrize("kind", ["common_name", "san_dns", "san_uri"])
@pytest.mark.parametrize("names", [(), ("a", "b"), ("",)])
def test_name_mapping_needs_exactly_one_name_in_the_certificate_field(
    kind: str, names: tuple[str, ...]
) -> None:
    assert isinstance(name_mapping(kind)(CertificateNames(DN, names, names, names)), Unmapped)


def test_certificate_without_a_subject_maps_to_no_principal() -> None:
    assert isinstance(name_mapping("distinguished_name")(CertificateNames("")), Unmapped)


@given(st.text(max_size=200))
def test_no_distinguished_name_makes_a_principal_rule_raise(name: str) -> None:
    rules = PrincipalRules([r"RULE:^CN=([^,\\]*)(\\.|,.*)?$/$1$2$3\\/L", "RULE:(.*)/<$1>/U"])
    assert isinstance(rules.apply(name), MappedName | Unmapped)


def test_mapping_by_rules_refuses_a_name_that_no_rule_matches() -> None:
    mapping = name_mapping("rules", ["RULE:^CN=(.*?),OU=ServiceUsers.*$/$1/L"])
    assert mapping(CertificateNames(DN, ("Duke",), (), ())).name == "duke"
    assert isinstance(mapping(CertificateNames("CN=Duke,OU=Guests", ("Duke",), (), ())), Unmapped)
