import { get, Problem, send } from "../api.js";
import { badge, badges, detail, h, heading, link, muted } from "../elements.js";
import { lines } from "../format.js";
import { ask, field, show } from "../forms.js";
import { permissionOf } from "../permissions.js";
import { list } from "../views.js";

const PERMISSIONS_SHOWN = 5;

const described = ({ resource, actions }) =>
  `${actions.join(", ").replace("*", "anything")} on ${resource === "*" ? "everything" : resource}`;

// A space ends the resource, so one with spaces or invisible characters is written as a string of JSON.
const quoted = (resource) => (/[\s"\p{C}]/u.test(resource) ? JSON.stringify(resource) : resource);
const written = ({ resource, actions }) => `${quoted(resource)} ${actions.join(",")}`;

function parsed(line) {
  const found = permissionOf(line);
  if (!found) throw new Problem(422, { detail: `this line is not a resource followed by its actions: ${line}` });
  return found;
}

export const roleBody = (values) => ({ ...values, permissions: lines(values.permissions).map(parsed) });

export const roleFields = ({ description, permissions = [] }) => [
  field("Description", "description", { value: description }),
  field("Permissions", "permissions", {
    rows: 5,
    required: true,
    value: permissions.map(written).join("\n"),
    placeholder: "topic:orders-* produce,consume",
    hint: "A resource and its actions on each line. Put a resource with spaces in double quotes.",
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
