import { get, path, send } from "../api.js";
import { badge, detail, heading, link, when } from "../elements.js";
import { confirm, filters, nodeChoice, searchField } from "../forms.js";
import { list } from "../views.js";

function end({ id, node, principal, address }) {
  const text = `${principal} from ${address} is disconnected, but can log in again. To keep somebody out, disable the user or revoke the token.`;
  return confirm("End this session?", text, "End session", () => send("DELETE", path`/sessions/${id}`, { node }));
}

export default function sessions(page) {
  const { me, query } = page;
  async function load(part) {
    const node = Number(query.node ?? me.node);
    const answer = await get("/sessions", { ...part, node, text: query.text });
    return { ...answer, items: answer.items.map((session) => ({ ...session, node })) };
  }
  const rows = list(load, [
    ["Principal", ({ principal, realm, id, node }) => [
      realm ? `${principal.replace(/^User:/, "")}@${realm}` : link(principal.replace(/^User:/, ""), "rights", { principal }), " ",
      id === me.session && node === me.node && badge("you", "accent"),
      detail(`session ${id}`),
    ]],
    ["Client", (session) => [session.client_id, session.client_software !== session.client_id && detail(session.client_software)]],
    ["From", (session) => [session.address, detail(`on ${session.listener}`)]],
    ["Authentication", (session) => [session.credential, detail(session.mechanism)]],
    ["Connected", (session) => when(session.connected_at_ms), "short"],
    ["Expires", (session) => when(session.expires_at_ms), "short"],
    page.mayAlter && ["Actions", (session) => rows.button("End", () => end(session)), "buttons"],
  ], "No sessions to show.");
  page.every(3, rows.reload);
  return [
    heading("Sessions", "The clients and browsers that are logged in now."),
    filters(page, rows, nodeChoice(page), searchField(page, "User, address or client id")),
    rows,
  ];
}
