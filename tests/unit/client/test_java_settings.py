"""Properties files as Java reads them, and the lines that Java clients have in them."""

from __future__ import annotations

import pytest

from rivven_client.profile import ProfileError, read_properties
from rivven_client.properties import login_module, properties

CANARY = "canary-41-password"
SCRAM = "sasl.jaas.config=org.apache.kafka.common.security.scram.ScramLoginModule required "
OAUTH = "sasl.jaas.config=org.apache.kafka.common.security.oauthbearer.OAuthBearerLoginModule required "

SYNTAX = {
    "a=1\nb:2\nc 3\nd\t=\t4\ne : 5\nf\n": {"a": "1", "b": "2", "c": "3", "d": "4", "e": "5", "f": ""},
    "a=1\rb=2\r\n\f c=3": {"a": "1", "b": "2", "c": "3"},
    "a==1\nb :=2\nc d=3\na b": {"a": "b", "b": "=2", "c": "d=3"},
    "# a=1\\\nb=2\n  ! c=3\nd=#4": {"b": "2", "d": "#4"},
    "a=1,\\\r\n   2,\\\r  #3\nb=4\\\n\nc=5\\": {"a": "1,2,#3", "b": "4", "c": "5"},
    "a=1\\\\\nb=2\\\\\\\n3": {"a": "1\\", "b": "2\\3"},
    "a\\ b\\=\\:c=\\1\\t\\n\\r\\f\\q\\u00e4\\uD83D\\uDE00": {"a b=:c": "1\t\n\r\fqä😀"},
    "na\\\n  me=\\\n  value\nb=\\\\u12": {"name": "value", "b": "\\u12"},
    "a=1\\ \nb=2": {"a": "1", "b": "2"},
    "a=1\x852\u20283\x0b4": {"a": "1\x852\u20283\x0b4"},
}


@pytest.fixture
def read(tmp_path):
    def settings(text, encoding="utf-8"):
        path = tmp_path / "client.properties"
        path.write_bytes(text.encode(encoding))
        return read_properties(path).settings

    return settings


@pytest.mark.parametrize("text", SYNTAX)
def test_properties_files_are_parsed_with_java_syntax(text):
    assert {each.name: each.unescaped() for each in properties(text)} == SYNTAX[text]


@pytest.mark.parametrize("encoding", ["latin-1", "utf-8", "utf-8-sig", "utf-16"])
def test_properties_file_is_read_in_any_common_encoding(read, encoding):
    text = f'bootstrap.servers h:1\r{SCRAM}\\ \r  username="jörg" password="gr\\u00f6ße\xa0";'
    expected = {"bootstrap.servers": "h:1", "sasl.username": "jörg", "sasl.password": "größe\xa0"}
    assert read(text, encoding) == expected


def test_damaged_properties_file_with_a_byte_order_mark_is_refused_with_its_line(read):
    with pytest.raises(ProfileError, match="line 2 is not UTF-8"):
        read("\xef\xbb\xbfbootstrap.servers=h:1\n# größer", "latin-1")


def test_password_in_a_properties_file_is_unescaped_by_properties_rules_and_then_jaas_rules(read):
    found = read(SCRAM + r'username="a\\"b" password="c\\\\d; username=e //f";')
    assert found == {"sasl.username": 'a"b', "sasl.password": r"c\d; username=e //f"}


@pytest.mark.parametrize("line", ["'M required username=a password=b=;'", 'M username="a", password="b="'])
def test_credentials_are_read_from_a_jaas_config_line_that_java_would_reject(read, line):
    assert read(f"sasl.jaas.config={line}") == {"sasl.username": "a", "sasl.password": "b="}


def test_jaas_config_parser_ignores_comments():
    module = login_module("a.B /* x=1 */ REQUIRED c = d e='\\101' ; // f=2")
    assert module == ("B", {"c": "d", "e": "A"})


def test_librdkafka_properties_file_is_read_without_unescaping_and_keeps_unrelated_settings(read):
    found = read("sasl.password=a\\tb\\u\nssl.key.password=c\\d\nlinger.ms=5")
    assert found == {"sasl.password": "a\\tb\\u", "ssl.key.password": "c\\d", "linger.ms": "5"}
    assert read("bootstrap.servers=h:1\nlinger.ms=5") == {"bootstrap.servers": "h:1", "linger.ms": "5"}


@pytest.mark.parametrize(
    "line",
    [
        "ssl.protocol=TLSv1.3",
        "ssl.enabled.protocols=TLSv1.2, TLSv1.3",
        "ssl.truststore.password=",
        "ssl.keystore.location=",
        "ssl.keymanager.algorithm=SunX509",
        "sasl.login.refresh.window.factor=0.8",
        "ssl.client.auth=required\nsecurity.inter.broker.protocol=SSL",
        "acks=1\nretries=0",
        "auto.offset.reset=none",
        "default.api.timeout.ms=60000",
        "buffer.memory=33554432\nacks=1",
        "schema.registry.url=https://registry.example.com",
        "partition.assignment.strategy=org.apache.kafka.clients.consumer.RangeAssignor",
    ],
)
def test_java_properties_unrelated_to_the_connection_are_ignored(read, line):
    assert read(f"bootstrap.servers=h:1\n{line}") == {"bootstrap.servers": "h:1"}


def test_java_properties_unused_by_the_security_protocol_are_not_validated(read):
    text = "security.protocol=PLAINTEXT\nssl.truststore.location=/not/there\nsasl.jaas.config=?"
    assert read(text) == {"security.protocol": "PLAINTEXT"}


def test_java_cipher_suite_names_are_translated_to_openssl_names(read):
    suites = "TLS_AES_256_GCM_SHA384,TLS_ECDHE_RSA_WITH_AES_128_CBC_SHA256,TLS_RSA_WITH_AES_256_GCM_SHA384"
    found = read(f"ssl.cipher.suites={suites},TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256")
    expected = "ECDHE-RSA-AES128-SHA256:AES256-GCM-SHA384:ECDHE-ECDSA-CHACHA20-POLY1305"
    assert found == {"ssl.cipher.suites": expected}


def test_java_config_provider_variables_resolve_from_files_and_the_environment(read, tmp_path, monkeypatch):
    (tmp_path / "secrets").write_text("user=ann")
    (tmp_path / "id").write_text("shop\n")
    monkeypatch.setenv("SHOP_PASSWORD", CANARY)
    text = "config.providers=file, env,dir\n" + "".join(
        f"config.providers.{name}.class=org.apache.kafka.common.config.provider.{kind}ConfigProvider\n"
        for name, kind in (("file", "File"), ("env", "EnvVar"), ("dir", "Directory"))
    )
    text += f"client.id=${{dir:{tmp_path}:id}}${{other:x}}\n"
    text += f'{SCRAM} username="${{file:{tmp_path}/secrets:user}}" password="${{env:SHOP_PASSWORD}}";'
    assert read(text) == {"client.id": "shop${other:x}", "sasl.username": "ann", "sasl.password": CANARY}
    monkeypatch.delenv("SHOP_PASSWORD")
    with pytest.raises(ProfileError, match=r"no value for \$\{env:SHOP_PASSWORD\}"):
        read(text)


@pytest.mark.parametrize(
    ("line", "remedy"),
    [
        (f"ssl.truststore.password=C:\\users\\{CANARY}", r"line 1: \\u must .* write a backslash as"),
        ("ssl.enabled.protocols=TLSv1.1", "must name TLSv1.2 or TLSv1.3"),
        ("ssl.keystore.type=PKCS11\nssl.keystore.location=NONE", "must be PEM, PKCS12 or JKS"),
        (f"ssl.keystore.key={CANARY}", "give both"),
        (f"ssl.truststore.certificates={CANARY}", "must be PEM, PKCS#12 or JKS"),
        (f"ssl.truststore.location={__file__}", "must be PEM, PKCS#12 or JKS"),
        ("ssl.engine.factory.class=com.example.Engines", "name a trust store and a key store"),
        ("sasl.client.callback.handler.class=com.example.Iam", "Java code.*log in with SCRAM"),
        ("sasl.jaas.config=Krb5LoginModule required useKeyTab=true;", "log in with SCRAM"),
        (f'{SCRAM} password="{CANARY};', "must be of the form"),
        (f'{SCRAM} username="i" password="{CANARY}" tokenauth="true";', "use sasl.mechanism=PLAIN"),
        (f'{OAUTH} clientSecret="{CANARY}";', "needs sasl.oauthbearer.token.endpoint.url"),
    ],
)
def test_unsupported_java_property_is_refused_with_a_remedy(read, line, remedy):
    with pytest.raises(ProfileError, match=remedy) as refused:
        read(line)
    assert CANARY not in str(refused.value)
