import { get } from "../api.js";
import { badge, badges, code, facts, heading, muted, notice } from "../elements.js";
import { field, form, submit } from "../forms.js";
import { list, slice } from "../views.js";

export const principalOf = (text) => (!text || /^(user|group):/i.test(text) ? text : `user:${text}`);

export default function rights(page) {
  async function load(part) {
    const answer = await get("/v1/authz/permissions", { principal: principalOf(page.query.principal) });
    const listed = (names) => (names.length ? badges(names) : muted("none"));
    const groups = answer.groups_unknown ? muted("unknown") : listed(answer.groups);
    const above = [
      facts({ Principal: answer.principal, Groups: groups, Roles: listed(answer.roles),
        "Suspended roles": answer.suspended_roles && badges(answer.suspended_roles), "Limited to": answer.scope && badges(answer.scope) }),
      Boolean(answer.groups_unknown) && notice("warn", `This leaves out the user's groups, because ${answer.groups_unknown}.`),
      answer.refused_by_provider && notice("warn", "The password provider has no such user, or has disabled it."),
      answer.deny_only_groups.length > 0 && notice("warn", `Only the denials of these groups apply: ${answer.deny_only_groups.join(", ")}.`),
      answer.not_listed.length > 0 && notice("warn", `These also apply, but cannot be listed: ${answer.not_listed.join(", ")}.`),
      !answer.complete && notice("warn", "There are more permissions than can be listed."),
    ];
    const others = (answer.namespaces ?? []).filter(({ realm }) => realm !== answer.realm);
    const further = others.flatMap(({ realm, effects }) => effects.map((row) => ({ ...row, via: `${row.via}, in ${realm}` })));
    return { ...slice([...answer.effects, ...further], part), above };
  }
  const rows = list(load, [
    ["Resource", (row) => code(row.resource)],
    ["Effect", (row) => badge(row.effect, row.effect === "allow" ? "good" : "bad"), "short"],
    ["Operation", (row) => row.operation, "short"],
    ["From", (row) => (row.host === "*" ? "anywhere" : row.host), "short"],
    ["Through", (row) => muted(row.via)],
  ], "No ACL or role allows anything.");
  const lookUp = (values) => {
    page.remember(values);
    return rows.restart();
  };
  const who = field("Principal", "principal", { type: "search", value: page.query.principal, placeholder: "user:alice or group:staff" });
  return [
    heading("Permissions", "The combined permissions of a user or group, from all ACLs, roles and groups."),
    page.me.may.includes("DESCRIBE") && form("toolbar", lookUp, who, submit("Show")),
    rows,
  ];
}
