import { get, send } from "../api.js";
import { badge, badges, detail, h, heading, link, muted } from "../elements.js";
import { lines } from "../format.js";
import { ask, field, show } from "../forms.js";
import { list } from "../views.js";

const PERMISSIONS_SHOWN = 5;

const described = ({ resource, actions }) =>
  `${actions.join(", ").replace("*", "anything")} on ${resource === "*" ? "everything" : resource}`;
const written = ({ resource, actions }) => `${resource} ${actions.join(",")}`;

// A resource's name may contain spaces, so the actions are taken from the end.
function parsed(line) {
  const [, resource = line, actions = ""] = line.match(/^(.+?)\s+([\w*-]+(?:,\s*[\w*-]+)*)$/) ?? [];
  return { resource, actions: actions.split(/,\s*/).filter(Boolean) };
}

export const roleBody = (values) => ({ ...values, permissions: lines(values.permissions).map(parsed) });

export const roleFields = ({ description, permissions = [] }) => [
  field("Description", "description", { value: description }),
  field("Permissions", "permissions", {
    rows: 5,
    required: true,
    value: permissions.map(written).join("\n"),
    placeholder: "topic:orders-* produce,consume",
    hint: "A resource and its actions on each line.",
  }),
];

export const showLines = (title, lines = []) => lines.length && show(title, h("ul", {}, lines.map((line) => h("li", {}, line))));

async function create() {
  const fields = [field("Name", "name", { required: true }), roleFields({})];
  const made = await ask("New role", fields, "Create", (values) => send("POST", "/v1/roles", roleBody(values)));
  if (made) await showLines(`These already apply to ${made.name}`, made.references);
  return made;
}

export default function roles(page) {
  const rows = list((part) => get("/v1/roles", part), [
    ["Role", ({ name, description }) => [link(name, "role", { name }), detail(description)]],
    ["Permissions", ({ permissions }) => [
      badges(permissions.slice(0, PERMISSIONS_SHOWN).map(described)),
      permissions.length > PERMISSIONS_SHOWN && muted("and more"),
    ]],
    ["Source", (role) => [role.source === "metadata" ? badge("custom", "accent") : badge(role.source), detail(role.where)]],
  ], "No roles.");
  return [heading("Roles", "Open a role to see who has it.", page.mayAlter && rows.button("New role", create, "primary")), rows];
}
