import { get, send } from "../api.js";
import { badge, code, heading, link, toast } from "../elements.js";
import { actionChoice, ask, choice, confirm, field, filters, searchField, warnOfUnmatched } from "../forms.js";
import { list } from "../views.js";

export function addRule({ principal, resource, action, pattern, host = "*" } = {}) {
  const hint = pattern ? "The exact name, or * for all." : "A * at the end makes it a prefix.";
  const fields = [
    choice("Effect", "permission", ["allow", "deny"]),
    field("Principal", "principal", { required: true, value: principal, placeholder: "user:alice or group:staff" }),
    actionChoice(action),
    field("Resource", "resource", { required: true, value: resource, placeholder: "topic:orders", hint }),
    field("From address", "host", { required: true, value: host, hint: "An address, a range such as 10.0.0.0/8, or *." }),
  ];
  return ask("New ACL", fields, "Add ACL", (rule) => send("POST", "/acls", { ...rule, pattern }).then(warnOfUnmatched));
}

// Says what still gives the right of a removed ACL to its user or group.
async function warnOfOtherSources({ principal, operation, resource, pattern, host }) {
  if (principal === "User:*" || principal.startsWith("Role:")) return;
  const address = host === "*" ? "" : host.split("/")[0];
  const question = { principal, action: operation, resource: pattern === "prefixed" ? `${resource}*` : resource, address };
  try {
    const { operations, groups_unknown: unknown } = await get("/v1/authz/explain", question);
    const left = operations.filter((each) => each.allowed).map((each) => `${each.operation} (${each.reason})`);
    if (left.length > 0) toast(`${principal} may still ${left.join(", ")}.`, "warn");
    else if (unknown) toast(`The groups of ${principal} were not checked, because ${unknown}.`, "warn");
  } catch (error) {
    toast(`Other sources of this permission were not checked: ${error.message}`, "warn");
  }
}

function remove(shown) {
  const { permission, principal, operation, resource, pattern, host, rule } = shown;
  const text = `${permission} ${operation} on ${resource} (${pattern}) to ${principal}${host === "*" ? "" : ` from ${host}`}`;
  return confirm("Remove this ACL?", text, "Remove", async () => {
    await send("DELETE", "/acls", { rule });
    if (permission === "allow") await warnOfOtherSources(shown);
  });
}

export default function acls(page) {
  const rows = list((part) => get("/acls", { ...part, text: page.query.text }), [
    ["Principal", ({ principal }) => link(principal, "rights", { principal })],
    ["Effect", (rule) => badge(rule.permission, rule.permission === "allow" ? "good" : "bad"), "short"],
    ["Operation", (rule) => rule.operation],
    ["Resource", (rule) => [code(rule.resource), " ", rule.pattern === "prefixed" && badge("prefix")]],
    ["From", (rule) => (rule.host === "*" ? "anywhere" : rule.host)],
    page.mayAlter && ["Actions", (rule) => rows.button("Remove", () => remove(rule)), "buttons"],
  ], "No ACLs to show.");
  return [
    heading("ACLs", "A deny ACL overrides all allow ACLs.", page.mayAlter && rows.button("New ACL", addRule, "primary")),
    filters(page, rows, searchField(page, "Principal, resource or operation")),
    rows,
  ];
}
