"""`rivven apply` never shows what its old and new masks both hide, and `export` names what they need."""

import json
from dataclasses import replace
from pathlib import Path

import pytest

from rivven_cli.applying.run import ApplyRunner
from rivven_cli.exits import Exit
from tests.cli.in_process import QUICK_LOGINS, Terminal
from tests.conformance.client import Client, fresh, read_all
from tests.shipped.plain_logins import PlainLoginBroker
from tests.shipped.registry import RegistryHttp, record, user_with
from tests.shipped.tenants import admin_of, api_of, make_tenant

pytestmark = pytest.mark.slow

EMAIL = "ada@example.com"
PERSON = json.dumps({"email": EMAIL})
TAGGED = {"name": "email", "type": "string", "confluent:tags": ["PII"]}
PHONE = {"name": "phone", "type": "string", "default": ""}
COMPACT = {"cleanup.policy": "compact"}
ALLOW = "--allow-delete masks,topics,denials"


@pytest.fixture(scope="module")
def broker(tmp_path_factory):
    extra = {"data_governance": {"protect_masks": True}, **QUICK_LOGINS}
    directory = tmp_path_factory.mktemp("masks")
    with PlainLoginBroker(directory, settings={"num.partitions": 1}, extra=extra).unharmed() as running:
        yield running


@pytest.fixture
def rivven(broker, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    return Terminal(broker)


@pytest.fixture
def topic():
    return fresh("people").replace("-", "")


@pytest.fixture
def removes_its_rules(broker, topic):
    """For the tests of `export`, whose warnings name only the first masked topics."""
    yield
    with admin_of(broker) as admin:
        names = [each["name"] for each in admin.api.get("/v1/rules")["rules"] if topic in each["name"]]
        admin.remove_data_rules(names)


def mask(name, *topics, **config):
    config = {"when": "write", **(config or {"fields": ["email"]})}
    return {"name": name, "topics": list(topics), "type": "MaskField", "config": config}


def schema(subject, *fields):
    return {"subject": subject, "schema": record(*fields)}


def apply(rivven, document, options="", code=Exit.OK):
    Path("wanted.json").write_text(json.dumps(document))
    return rivven(f"apply -f wanted.json {ALLOW} {options}", code)


def steps(rivven, document, options=""):
    changes = json.loads(apply(rivven, document, f"{options} -o json").out)["changes"]
    assert all(each["done"] for each in changes)
    return [f"{each['action']} {each['kind']}" for each in changes]


def state(rivven):
    api = api_of(rivven.broker)
    names = sorted(each["name"] for each in api.listing("/v1/topics"))
    return api.get("/v1/rules"), api.get("/registry/subjects"), names


def refusal(rivven, document, options="", code=Exit.REFUSED):
    """The dry run and the real one give the same refusal, and change nothing, not even a harmless schema."""
    document = document | {"schemas": [schema(fresh("other") + "-value", "id"), *document.get("schemas", ())]}
    before = state(rivven)
    dry, real = (apply(rivven, document, f"{options} {how}", code).err for how in ("--dry-run", ""))
    assert dry == real
    assert state(rivven) == before
    return real


def compacted_with_a_record(rivven, topic, options="", **document):
    apply(rivven, {"topics": [{"name": topic, "config": COMPACT}], **document}, options)
    rivven(f"produce {topic} '{PERSON}' --key ada")


def test_no_record_is_stored_clear_between_the_steps_of_an_apply(broker, rivven, topic, monkeypatch):
    moved, renamed, own = f"{topic}a", f"{topic}b", f"--name {topic} --prune"
    topics = [{"name": name} for name in (topic, moved, renamed)]
    apply(rivven, {"topics": topics, "rules": [mask(topic, topic, moved), mask(renamed, renamed)]}, own)
    before, make = state(rivven)[0]["revision"], ApplyRunner._apply_changes
    with Client(broker.connection()) as client:

        def make_and_write(runner, changes):
            make(runner, changes)
            for name in (moved, renamed):
                client.produced(name, PERSON.encode())

        monkeypatch.setattr(ApplyRunner, "_apply_changes", make_and_write)
        rules = [mask(topic, topic), mask(moved, moved), mask(f"{renamed}2", renamed)]
        apply(rivven, {"topics": [*topics, {"name": f"{topic}c"}], "rules": rules}, own)
    assert state(rivven)[0]["revision"] == before + 1
    for name in (moved, renamed):
        assert rivven(f"consume {name} --from-beginning --exit-at-end").out == '{"email": "****"}\n' * 2
    owned = rivven.json(f"apply --list-sets --name {topic}")
    assert {each["name"] for each in owned if each["kind"] == "rule"} == {each["name"] for each in rules}


def test_compacted_topic_gets_a_rule_of_its_own_and_later_goes_with_it(rivven, topic):
    own, shared = f"--name {topic} --prune", mask(topic, f"{topic}a")
    compacted_with_a_record(rivven, topic, own, rules=[mask(topic, topic, f"{topic}a")])
    split = {"topics": [{"name": topic}], "rules": [shared, mask(f"{topic}own", topic)]}
    assert steps(rivven, split, own) == ["change rule", "create rule"]
    assert "compacted" in refusal(rivven, split | {"rules": [shared]}, own)

    successor = {"topics": [{"name": f"{topic}b"}], "rules": [shared, mask(f"{topic}b", f"{topic}b")]}
    assert "would be refused" not in apply(rivven, successor, f"{own} --dry-run").err
    assert steps(rivven, successor, own) == ["delete topic", "create rule", "delete rule", "create topic"]


def test_dry_run_refuses_what_the_broker_would_and_the_real_run_changes_nothing(rivven, topic):
    compacted_with_a_record(rivven, topic)
    assert "key: clear" in refusal(rivven, {"rules": [mask(topic, topic)]})
    patterns = [[{"name": f"{rule}{n}", "regex": f"{rule}{n}"} for n in range(40)] for rule in "ab"]
    too_many = [mask(f"{topic}{at}", f"{topic}x", patterns=each) for at, each in enumerate(patterns)]
    assert "80 patterns" in refusal(rivven, {"rules": too_many})


def test_two_changes_of_a_compacted_topics_keys_are_refused_in_one_run(rivven, topic):
    apply(rivven, {"topics": [{"name": topic}]})
    rivven(f"produce {topic} '{PERSON}' --key ada")
    both = {"topics": [{"name": topic, "config": COMPACT}], "rules": [mask(topic, topic)]}
    assert "cleanup.policy" in refusal(rivven, both)


def test_mask_precedes_a_new_field_and_follows_the_tag_that_it_needs(rivven, topic):
    subject = f"{topic}-value"

    def file(declared, **selected):
        return {"schemas": [schema(subject, *declared)], "rules": [mask(topic, topic, **selected)]}

    first = file(["email"], fields=["email"]) | {"topics": [{"name": topic}]}
    assert steps(rivven, first) == ["create schema", "create rule", "create topic"]
    assert subject in refusal(rivven, file([TAGGED, PHONE], tags=["PII"], fields=["phone"], key="clear"))
    assert steps(rivven, file([TAGGED], tags=["PII"])) == ["change schema", "change rule"]
    wider = file([TAGGED, PHONE], tags=["PII"], fields=["phone"])
    assert steps(rivven, wider) == ["change rule", "change schema"]


@pytest.mark.parametrize("when", ["read", "write"])
@pytest.mark.usefixtures("removes_its_rules")
def test_schema_with_a_new_field_and_a_needed_tag_is_registered_under_both_masks(rivven, topic, when):
    def file(declared, **selected):
        rule = mask(topic, topic, when=when, **selected)
        return {
            "topics": [{"name": topic}],
            "schemas": [schema(f"{topic}-value", *declared)],
            "rules": [rule],
        }

    apply(rivven, file(["email"], fields=["email"]))
    wanted = file([TAGGED, PHONE], tags=["PII"], fields=["phone"])
    changes = json.loads(apply(rivven, wanted, "-o json").out)["changes"]
    assert [each["kind"] for each in changes] == ["rule", "schema", "rule"]
    interim = {name: each["after"] for name, each in changes[0]["fields"].items()}
    assert interim == {"config.fields": ["phone", "email"], "config.tags": ["PII"]}
    assert steps(rivven, wanted) == []


def test_first_mask_of_a_topic_does_not_refuse_the_key_schema_that_comes_with_it(rivven, topic):
    apply(rivven, {"topics": [{"name": topic}]})
    schemas = [schema(f"{topic}-key", "id"), schema(f"{topic}-value", "email")]
    done = apply(rivven, {"schemas": schemas, "rules": [mask(topic, topic)]})
    assert "selects nothing" not in done.err
    assert {f"{topic}-key", f"{topic}-value"} <= set(state(rivven)[1])


def test_mask_is_lifted_only_after_its_readers_have_gone(rivven, topic):
    own = f"--name {topic} --prune"
    acls = [{"principal": "user:eve", "resource": f"topic:{topic}", "actions": ["READ"]}]
    apply(rivven, {"acls": acls, "rules": [mask(topic, topic, fields=["email", "phone"])]}, own)
    narrower = {"topics": [{"name": f"{topic}a"}], "rules": [mask(topic, topic)]}
    assert steps(rivven, narrower, own) == ["create topic", "delete acl", "change rule"]
    apply(rivven, narrower | {"acls": acls}, own)
    moved = {"topics": [{"name": f"{topic}a"}, {"name": f"{topic}b"}], "rules": [mask(topic, f"{topic}b")]}
    assert steps(rivven, moved, own) == ["delete acl", "change rule", "create topic"]


@pytest.mark.parametrize("how", ["role", "denial", "unmask"])
def test_reader_who_loses_access_never_sees_what_the_same_run_lifts(broker, rivven, topic, monkeypatch, how):
    other, reads = f"{topic}x", f"topic:{topic}:consume"
    eve = user_with(broker, {f"topic:{topic}": ["consume"], f"rule:{other}": ["unmask"]})
    on_read = {"when": "read", "fields": ["email"]}
    apply(rivven, {"topics": [{"name": topic}], "rules": [mask(topic, topic, **on_read)]})
    rivven(f"produce {topic} '{PERSON}'")
    denial = {"principal": f"user:{eve.user}", "resource": f"topic:{topic}", "actions": ["READ"]}
    wanted = {"topics": [{"name": other}], "rules": [mask(topic, other, **on_read)]}
    if how == "denial":
        wanted["acls"] = [denial | {"permission": "deny"}]
    elif how == "role":
        wanted["roles"] = [{"name": eve.user, "permissions": [f"topic:{topic}:describe"]}]
    else:
        wanted["roles"] = [{"name": eve.user, "permissions": [reads]}]
        wanted["rules"].append(mask(other, topic, **on_read))
    seen, make = [], ApplyRunner._apply_changes
    with Client(broker.connection(account=eve)) as client:

        def make_and_read(runner, changes):
            make(runner, changes)
            seen.append(repr(read_all(client.fetch(topic, 0).records)))

        assert "****" in repr(read_all(client.fetch(topic, 0).records))
        monkeypatch.setattr(ApplyRunner, "_apply_changes", make_and_read)
        apply(rivven, wanted)
    assert len(seen) == 3 and EMAIL not in "".join(seen)


@pytest.mark.parametrize("when", ["read", "write"])
@pytest.mark.usefixtures("removes_its_rules")
def test_one_run_corrects_a_field_and_moves_a_user_between_groups(rivven, topic, when):
    def file(field, group):
        user = {"name": topic, "password_file": "password", "groups": [group]}
        return {"users": [user], "rules": [mask(topic, topic, when=when, fields=["card", field])]}

    Path("password").write_text("A-long-passw0rd-for-tests")
    Path("password").chmod(0o600)
    apply(rivven, file("emial", "web"))
    corrected = file("email", "mobile")
    assert "2 to change, 0 to delete, 0 unchanged" in apply(rivven, corrected, "--dry-run").out
    rivven("apply -f wanted.json", Exit.REFUSED)  # It still lifts a mask.
    assert steps(rivven, corrected) == ["change rule", "change user", "change rule"]
    assert steps(rivven, corrected) == []


@pytest.mark.usefixtures("removes_its_rules")
def test_masks_on_write_are_not_combined_if_a_field_would_lose_its_pattern(rivven, topic):
    def file(group, **config):
        user = {"name": topic, "password_file": "password", "groups": [group]}
        return {"users": [user], "rules": [mask(topic, topic, **config)]}

    Path("password").write_text("A-long-passw0rd-for-tests")
    Path("password").chmod(0o600)
    apply(rivven, file("web", fields=["card"], mask_patterns={"card": "{last4}"}))
    Path("password").write_text("Another-passw0rd-for-tests")
    moved = file("mobile", fields=["email"])
    first, rule, second = json.loads(apply(rivven, moved, "-o json").out)["changes"]
    assert first["fields"]["groups"]["after"] == [] and "password" in first["fields"]
    assert rule["kind"] == "rule"
    assert second["fields"] == {"groups": {"before": [], "after": ["mobile"]}}
    assert steps(rivven, moved) == []


@pytest.mark.usefixtures("removes_its_rules")
def test_user_is_never_left_between_two_groups_that_are_denied(rivven, topic):
    def file(group):
        rule = mask(topic, group, fields=[group])
        return {"users": [{"name": topic, "groups": [group]}], "rules": [rule]}

    old, new = f"{topic}a", f"{topic}b"
    denial = {"resource": f"topic:{topic}", "actions": ["READ"], "permission": "deny"}
    apply(rivven, file(old) | {"acls": [denial | {"principal": f"group:{each}"} for each in (old, new)]})
    assert "take access away first" in refusal(rivven, file(new))


@pytest.mark.parametrize("joins", ["role", "group"])
@pytest.mark.usefixtures("removes_its_rules")
def test_user_leaves_a_denied_role_only_after_it_has_got_its_next_denial(rivven, topic, joins):
    def file(field, role, group, covered=topic):
        denial = {"resource": f"topic:{topic}secret", "actions": ["READ"], "permission": "deny"}
        return {
            "acls": [denial | {"principal": each} for each in (f"role:{old}", f"{joins}:{new}")],
            "roles": [
                {"name": name, "permissions": [], "members": [f"user:{topic}"] if name == role else []}
                for name in (old, new)
            ],
            "users": [{"name": topic, "groups": [group]}],
            "rules": [mask(topic, covered, fields=[field])],
        }

    old, new, own = f"{topic}a", f"{topic}b", f"--name {topic} --prune"
    apply(rivven, file("email", old, old), own)
    moved, joining = ((new, old), "create member") if joins == "role" else ((None, new), "change user")
    assert "take access away first" in refusal(rivven, file("phone", *moved, covered=new), own)
    order = steps(rivven, file("phone", *moved), own)
    assert order == ["change rule", joining, "delete member", "change rule"]


@pytest.mark.usefixtures("removes_its_rules")
def test_pruned_user_who_stays_a_member_gets_its_denied_role_back_in_the_next_step(rivven, topic):
    def file(field, users):
        denial = {"resource": f"topic:{topic}secret", "actions": ["READ"], "permission": "deny"}
        return {
            "acls": [denial | {"principal": f"role:{topic}"}],
            "roles": [{"name": topic, "permissions": [], "members": [f"user:{topic}"]}],
            "users": users,
            "rules": [mask(topic, topic, fields=[field])],
        }

    own = f"--name {topic} --prune"
    apply(rivven, file("email", [{"name": topic}]), own)
    order = steps(rivven, file("phone", []), own)
    assert order == ["change rule", "delete user", "create member", "change rule"]


@pytest.mark.usefixtures("removes_its_rules")
def test_callers_group_may_leave_a_role_unless_that_has_rights_on_the_cluster(broker, rivven, topic):
    def file(field, *joined):
        roles = [
            {"name": name, "permissions": [right], "members": [f"group:{topic}"] if name in joined else []}
            for name, right in ((readers, f"topic:{topic}:consume"), (admins, "cluster:ALTER"))
        ]
        rule = mask(topic, topic, fields=[field])
        return {"roles": roles, "rules": [rule], "topics": [{"name": topic + field}]}

    readers, admins, own = f"{topic}r", f"{topic}a", f"--name {topic} --prune"
    account = user_with(broker, {"*": ["*"]})
    apply(rivven, {"users": [{"name": account.user, "groups": [topic]}]})
    caller = replace(rivven, account=account)
    apply(caller, file("emial", readers, admins), own)
    assert "your own right" in refusal(caller, file("email", readers), own)
    assert steps(caller, file("email", admins), own)[:2] == ["delete member", "change rule"]


@pytest.mark.parametrize("how", ["same", "renamed", "other fields"])
@pytest.mark.usefixtures("removes_its_rules")
def test_reader_who_moves_with_a_mask_sees_neither_topic_clear(broker, rivven, topic, monkeypatch, how):
    def file(covered):
        fields = ["email", covered] if how == "other fields" else ["email"]
        return {
            "topics": [{"name": topic}, {"name": other}],
            "rules": [mask(covered if how == "renamed" else topic, covered, when="read", fields=fields)],
            "roles": [{"name": eve.user, "permissions": [f"topic:{covered}:consume"]}],
        }

    other, own = f"{topic}x", f"--name {topic} --prune"
    eve = user_with(broker, {f"topic:{topic}": ["consume"]})
    apply(rivven, file(topic), own)
    for name in (topic, other):
        rivven(f"produce {name} '{PERSON}'")
    seen, make = [], ApplyRunner._apply_changes
    with Client(broker.connection(account=eve)) as client:

        def make_and_read(runner, changes):
            make(runner, changes)
            seen.append(repr([read_all(client.fetch(name, 0).records) for name in (topic, other)]))

        monkeypatch.setattr(ApplyRunner, "_apply_changes", make_and_read)
        apply(rivven, file(other), own)
    assert EMAIL not in "".join(seen)
    keeps_reading = how != "other fields"
    assert ["****" in each for each in seen] == [keeps_reading, keeps_reading, True]
    assert steps(rivven, file(other), own) == []


@pytest.mark.usefixtures("removes_its_rules")
def test_second_step_of_a_role_does_not_overwrite_a_concurrent_change(broker, rivven, topic, monkeypatch):
    def file(covered):
        role = {"name": topic, "permissions": [f"topic:{covered}:consume"]}
        return {"rules": [mask(topic, covered, fields=[covered])], "roles": [role]}

    def make_before_a_colleague(runner, changes):
        make(runner, changes)
        api_of(broker).put(f"/v1/roles/{topic}", {"description": "closed", "permissions": []})

    apply(rivven, file(topic))
    make = ApplyRunner._apply_changes
    monkeypatch.setattr(ApplyRunner, "_apply_changes", make_before_a_colleague)
    assert "2 of 3 changes" in apply(rivven, file(f"{topic}a"), code=Exit.EXISTS).err
    assert api_of(broker).get(f"/v1/roles/{topic}")["permissions"] == []


def test_role_follows_a_renamed_mask_in_one_step(rivven, topic):
    def file(name, covered, *permissions):
        rule = mask(name, covered, when="read", fields=["email"])
        return {"rules": [rule], "roles": [{"name": topic, "permissions": list(permissions)}]}

    own, new = f"--name {topic} --prune", f"{topic}a"
    apply(rivven, file(topic, topic, f"topic:{topic}:consume", f"rule:{topic}:unmask"), own)
    renamed = file(new, topic, f"topic:{topic}:consume", f"rule:{new}:unmask")
    assert steps(rivven, renamed, own) == ["create rule", "delete rule", "change role"]


def test_new_member_in_a_tenant_may_lose_access_by_a_hidden_policy(broker, rivven, topic):
    def file(covered, *members):
        role = {"name": topic, "permissions": [], "members": list(members)}
        return {"rules": [mask(topic, covered, when="read", fields=["email"])], "roles": [role]}

    in_tenant = replace(rivven, account=make_tenant(broker, "globex").account(None))
    for terminal in (rivven, in_tenant):
        apply(terminal, file(topic))
    moved = file(f"{topic}a", "group:interns")
    assert steps(rivven, moved) == ["change rule", "create member"]
    assert steps(in_tenant, moved) == ["change rule", "create member", "change rule"]


def test_schemas_go_to_both_sides_of_the_rules(rivven, topic):
    def file(fields, selected, other_fields, other_selected):
        other = f"{topic}a"
        return {
            "topics": [{"name": topic}, {"name": other}],
            "schemas": [schema(f"{topic}-value", *fields), schema(f"{other}-value", *other_fields)],
            "rules": [mask(topic, topic, **selected), mask(other, other, **other_selected)],
        }

    apply(rivven, file(["email"], {}, ["email"], {}))
    # The second mask also drops a field, but needs no schema for what it keeps.
    wanted = file([TAGGED], {"tags": ["PII"]}, ["email", PHONE], {"fields": ["phone"]})
    changes = json.loads(apply(rivven, wanted, "-o json").out)["changes"]
    assert [each["name"] for each in changes] == [f"{topic}-value", topic, f"{topic}a", f"{topic}a-value"]


def test_mask_of_a_further_field_does_not_keep_a_topic_from_being_compacted(rivven, topic):
    apply(rivven, {"topics": [{"name": topic}], "rules": [mask(topic, topic)]})
    rivven(f"produce {topic} '{PERSON}' --key ada")
    wider = mask(topic, topic, fields=["email", "phone"])
    both = {"topics": [{"name": topic, "config": COMPACT}], "rules": [wider]}
    assert steps(rivven, both) == ["change rule", "change topic"]


def test_concurrent_change_of_rules_is_not_overwritten(broker, rivven, topic, monkeypatch):
    run, theirs = ApplyRunner.run, mask(topic, topic, fields=["phone"])

    def run_after_a_colleague(runner):
        api_of(broker).patch("/v1/rules", {"rules": [theirs]})
        run(runner)

    monkeypatch.setattr(ApplyRunner, "run", run_after_a_colleague)
    apply(rivven, {"rules": [mask(topic, topic), mask(f"{topic}a", topic)]}, f"--name {topic}", Exit.EXISTS)
    assert [each for each in state(rivven)[0]["rules"] if topic in each["name"]] == [theirs]
    assert not [each for each in api_of(broker).listing("/v1/marks") if each["set"] == topic]


def test_rights_on_some_rules_and_topics_change_no_rule_and_give_an_export_that_says_so(
    broker, rivven, topic
):
    apply(
        rivven, {"schemas": [schema(f"{topic}-value", TAGGED)], "rules": [mask(topic, topic, tags=["PII"])]}
    )
    rights = {f"rule:{topic}": ["unmask"], "cluster": ["DESCRIBE", "DESCRIBE_CONFIGS"], "topic:other*": ["*"]}
    limited = replace(rivven, account=user_with(broker, rights))
    assert "ALTER" in refusal(limited, {"rules": [mask(topic, topic)]}, code=Exit.DENIED)
    exported = limited("export")
    assert f"{topic}-value" not in exported.out
    assert f"schemas of {topic} that you may not describe" in exported.err


def test_export_names_what_masks_need_beside_the_file(broker, rivven, topic):
    value, gone, alias = f"{topic}-value", f"{topic}gone", f"{topic}-key"
    versions = schema(value, "email") | {"earlier": [{"schema": record(TAGGED)}]}
    rule = mask(topic, topic, tags=["PII"], subjects=[gone])
    apply(rivven, {"topics": [{"name": topic}], "schemas": [versions, schema(gone, TAGGED)], "rules": [rule]})
    assert topic not in rivven("export").err
    with RegistryHttp(broker) as registry:
        registry.delete(f"/subjects/{value}/versions/1").raise_for_status()
        registry.delete(f"/subjects/{gone}").raise_for_status()
        registry.put(f"/config/{alias}", json={"alias": value}).raise_for_status()
    told = rivven("export").err
    for subject in (f"version 1 of {value}", f"subject {gone}", f"alias of the subject {alias}"):
        assert subject in told
    assert "mask-token" in told and "data_governance.protect_masks" in told
    assert "may also" not in told and "may not describe" not in told


def test_prune_spares_the_detection_and_the_group_denial_that_another_set_needs(rivven, topic):
    def detection(action):
        config = {"patterns": ["email"], "actions": [{"type": action, "severity": "high"}]}
        return {"name": f"{topic}{action}", "topics": [topic], "type": "DetectPii", "config": config}

    shared = {"topics": [{"name": topic}], "users": [{"name": topic, "groups": ["night"]}]}
    denial = {"principal": "group:night", "resource": "topic:pay", "actions": ["READ"], "permission": "deny"}
    apply(
        rivven, shared | {"acls": [denial], "rules": [*map(detection, ("mask", "warn"))]}, f"--name {topic}"
    )
    apply(rivven, shared, f"--name {topic}a")
    assert steps(rivven, {"topics": []}, f"--name {topic} --prune") == ["delete rule"]
    assert [each["name"] for each in state(rivven)[0]["rules"] if topic in each["name"]] == [f"{topic}mask"]


def test_prune_in_the_wrong_place_says_that_the_set_is_not_there(broker, rivven):
    acme = make_tenant(broker, "acme")
    in_tenant, in_prod = (replace(rivven, account=acme.account(each)) for each in (None, "prod"))
    assert "no set" not in apply(in_tenant, {"topics": [{"name": "a"}]}, "--name shop --prune").err
    for elsewhere in (rivven, in_prod):
        assert "no set shop" in apply(elsewhere, {"topics": []}, "--name shop --prune").err
    misplaced = {"topics": [{"name": "b", "namespace": "prod"}], "rules": [mask("b", "b")]}
    assert "b is in acme/prod" in apply(in_tenant, misplaced, "--dry-run").err


def test_export_names_policies_detection_and_hidden_subjects_and_applies_to_an_empty_cluster(
    tmp_path, rivven, topic
):
    policies, hidden = tmp_path / "policies", "com.shop.Secret"
    policies.mkdir(0o700)
    (policies / "all.cedar").touch(0o600)
    (policies / "all.cedar").write_text(
        f'@id("veil") forbid(principal in Role::"auditors", action, resource == Topic::"{hidden}");'
    )
    detection = {"enabled": True, "actions": [{"type": "mask", "severity": s} for s in ("medium", "high")]}
    authorization = {
        "authorizers": ["acl", "rbac", "cedar"],
        "cedar": {"policy_dir": str(policies)},
        "super_users": ["User:admin"],
    }
    extra = {"data_governance": {"pii_detection": detection}, "authorization": authorization, **QUICK_LOGINS}
    (tmp_path / "source").mkdir()
    with PlainLoginBroker(tmp_path / "source", extra=extra).unharmed() as source:
        admin, auditor = Terminal(source), user_with(source, {"*": ["*"]})
        denial = {"principal": "role:auditors", "resource": "topic:pay", "actions": ["READ"]}
        everything = {
            "topics": [{"name": topic, "config": COMPACT}],
            "schemas": [
                schema(f"{topic}-key", "id"),
                schema(f"{topic}-value", TAGGED),
                schema(hidden, TAGGED),
            ],
            "rules": [mask(topic, topic, tags=["PII"]), mask(f"{topic}r", topic, when="read", fields=["id"])],
            "roles": [
                {"name": "auditors", "permissions": ["rule:*:unmask"], "members": [f"user:{auditor.user}"]}
            ],
            "acls": [denial | {"permission": "deny"}],
        }
        apply(admin, everything)
        whole, partial = admin("export -o json"), replace(admin, account=auditor)("export")
        acme = replace(admin, account=make_tenant(source, "acme").account("prod"))
        apply(acme, {"schemas": [schema("a-value", TAGGED)], "rules": [mask("a", "a")]})
        in_tenant = acme("export").err
    assert "the policy veil" in whole.err and "data_governance.pii_detection" in whole.err
    assert "may not describe" not in whole.err + in_tenant
    assert "subjects that you may not describe" in partial.err
    assert hidden not in partial.out + partial.err
    assert "policies of the operator" in in_tenant and "veil" not in in_tenant
    assert "data_governance.pii_detection" in in_tenant

    (tmp_path / "target").mkdir()
    Path("all.json").write_text(whole.out)
    with PlainLoginBroker(tmp_path / "target", extra=QUICK_LOGINS).unharmed() as target:
        empty = Terminal(target)
        empty("apply -f all.json --dry-run")
        empty("apply -f all.json")
        assert json.loads(empty("export -o json").out) == json.loads(whole.out)
