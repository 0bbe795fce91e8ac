import { get, path, send, sendIfUnchanged } from "../api.js";
import { badge, badges, button, code, heading, href, link, muted, section, toast } from "../elements.js";
import { ask, confirm, field, warnOfUnmatched } from "../forms.js";
import { unmatchedPrincipal } from "../permissions.js";
import { list, slice } from "../views.js";
import { roleBody, roleFields, showLines } from "./roles.js";

async function showRemaining(answer) {
  await showLines("Some access remains", answer?.remaining);
  return answer;
}

export default async function role(page) {
  const { name } = page.query;
  const route = path`/v1/roles/${name}`;
  let role = await get(route);
  const description = new Text(role.description);

  async function readAgain() {
    role = await get(route);
    description.data = role.description;
    await permissions.reload();
  }

  // The page may have been open for long, so the form begins with the role as it is now.
  async function edit() {
    await readAgain();
    const { etag } = role;
    const changed = await ask(`Edit ${name}`, roleFields(role), "Save", async (values) => {
      const answer = await sendIfUnchanged(etag, "PUT", route, roleBody(values));
      await readAgain().catch((error) => toast(`Saved, but this page is out of date. ${error.message}`, "warn"));
      return answer;
    });
    await showRemaining(changed);
  }
  const remove = () => confirm(`Delete ${name}?`, "Its members lose its permissions.", "Delete", async () => {
    const sources = await get(`${route}/sources`);
    await send("DELETE", route);
    return sources;
  }).then(showRemaining).then((deleted) => {
    if (deleted) location.hash = href("roles");
  });
  const grant = () => ask(`Grant ${name}`, field("To", "member", { required: true, placeholder: "user:alice or group:staff" }), "Grant", async ({ member }) => {
    const unmatched = await unmatchedPrincipal(page.me, member);
    const { warnings } = await send("POST", `${route}/members`, { members: [member] });
    warnOfUnmatched({ unmatched, left_out: warnings });
  });
  const revoke = ({ member }) => confirm(`Revoke ${name}?`, `${member} loses its permissions.`, "Revoke",
    () => send("DELETE", route + path`/members/${member}`)).then(showRemaining);

  const permissions = list(async (part) => slice(role.permissions, part), [
    ["Resource", (permission) => code(permission.resource)],
    ["Actions", (permission) => badges(permission.actions)],
  ], "It allows nothing.");
  const members = list((part) => get(`${route}/members`, part), [
    ["Member", ({ member, suspended }) => [link(member, "rights", { principal: member }), suspended === true && [" ", badge("suspended", "warn")]]],
    ["Source", (row) => muted(row.source === "metadata" ? "granted" : row.where || row.source)],
    page.mayAlter && ["Actions", (row) => row.source === "metadata" && members.button("Revoke", () => revoke(row)), "buttons"],
  ], "Nobody has this role.");
  const changes = role.source === "metadata" && [button("Delete", remove), button("Edit", edit)];
  return [
    heading(name, description, page.mayAlter && [changes, members.button("Grant", grant, "primary")]),
    section("Permissions", permissions),
    section("Members", members),
  ];
}
