import { get, path, send } from "../api.js";
import { badge, badges, h, heading, link, muted, notice } from "../elements.js";
import { lines } from "../format.js";
import { ask, checkbox, field, showSecret } from "../forms.js";
import { list } from "../views.js";
import { showLines } from "./roles.js";

const passwordField = () =>
  field("Password", "password", { type: "password", autocomplete: "new-password", hint: "Leave it empty to get a random one." });
const groupsField = (groups = []) => field("Groups", "groups", { rows: 2, value: groups.join("\n"), hint: "One on each line. A change ends the user's sessions." });

const lockedOut = () => notice("warn",
  "This is your own user. You are logged out at once, and your API tokens are revoked. ",
  "If no other administrator is left, getting back in needs access to the broker's machine and a restart.");

async function warned(changed) {
  if (changed) await showLines("Saved, but check the spelling", changed.warnings);
  return changed;
}

async function revealed(made) {
  if (made?.password) await showSecret(`Password of ${made.user.name}`, made.password);
  if (made) await showLines(`These permissions already apply to ${made.user.name}`, made.rights);
  return warned(made);
}

function create() {
  const save = ({ name, password, groups }) => send("POST", "/v1/users", { name, password: password || null, groups: lines(groups) });
  return ask("New user", [field("Name", "name", { required: true }), passwordField(), groupsField()], "Create", save).then(revealed);
}

function edit(user, isOwn) {
  const save = ({ enabled, groups }) => send("PATCH", path`/v1/users/${user.name}`, {
    enabled: !!enabled === user.enabled ? null : !!enabled,
    add_groups: lines(groups).filter((group) => !user.groups.includes(group)),
    remove_groups: user.groups.filter((group) => !lines(groups).includes(group)),
  });
  async function saveOrAsk(values) {
    if (!isOwn || values.enabled) return save(values);
    // Cancelling the question keeps the form open.
    return (await ask("Disable yourself?", lockedOut(), "Disable myself", () => save(values), "danger")) ?? false;
  }
  return ask(`Edit ${user.name}`, [groupsField(user.groups), checkbox("May log in", "enabled", user.enabled)], "Save", saveOrAsk).then(warned);
}

function replacePassword({ name }) {
  const save = ({ password }) => send("PUT", path`/v1/users/${name}/password`, { password: password || null });
  return ask(`New password for ${name}`, [muted("The user's sessions end. Its API tokens stay valid."), passwordField()], "Replace", save).then(revealed);
}

async function remove({ name }, isOwn) {
  const [title, verb] = isOwn ? ["Delete yourself?", "Delete myself"] : [`Delete ${name}?`, "Delete"];
  const content = [isOwn && lockedOut(), h("p", {}, "The user's sessions, tokens and role grants are removed. ACLs that name it are kept.")];
  const deleted = await ask(title, content, verb, async () => {
    const { references } = await get(path`/v1/users/${name}/rights`);
    await send("DELETE", path`/v1/users/${name}`);
    return references;
  }, "danger");
  if (deleted) await showLines(`These stay, and would apply to a new user ${name}`, deleted);
  return deleted;
}

export default function users(page) {
  const isOwn = ({ name }) => page.me.principal === `user:${name}`;
  const actions = (user) => [
    rows.button("Edit", () => edit(user, isOwn(user))),
    rows.button("Password", () => replacePassword(user)),
    rows.button("Delete", () => remove(user, isOwn(user))),
  ];
  const rows = list((part) => get("/v1/users", part), [
    ["User", (user) => link(user.name, "rights", { principal: `user:${user.name}` })],
    ["State", (user) => [user.enabled ? badge("enabled", "good") : badge("disabled", "bad"), user.acts_as_super_user && badge("super user", "warn")]],
    ["Groups", (user) => badges(user.groups)],
    ["Mechanisms", (user) => muted(Object.keys(user.mechanisms).join(", "))],
    page.mayAlter && ["Actions", (user) => (user.source === "file" ? muted("in the users file") : actions(user)), "buttons"],
  ], "No users.");
  return [heading("Users", "Open a user to see their effective permissions.", page.mayAlter && rows.button("New user", create, "primary")), rows];
}
