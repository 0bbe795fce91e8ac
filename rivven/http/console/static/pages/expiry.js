import { get, nullOn } from "../api.js";
import { badge, detail, figures, heading, link, muted, notice } from "../elements.js";
import { DAY, relative, time } from "../format.js";
import { failure, list, slice } from "../views.js";

const LISTED_MAX = 100; // The broker lists no more of a kind.

async function tokens(after) {
  const { items, next } = await get("/v1/tokens", { after, limit: 1000 });
  const rows = items.filter((token) => token.state !== "revoked").map((token) => ({
    id: token.id, kind: "Token", name: link(token.name, "tokens"), of: token.owner, end: token.expires_at_ms, effect: "It stops working.",
  }));
  return next ? [...rows, ...(await tokens(next))] : rows;
}

const KINDS = {
  certificate: "Certificate", authority: "CA", crl: "Revocation list", vault_token: "Vault token", kek: "Key to be deleted",
  api_token: "Token", tenant_certificate: "Tenant's certificate", tenant_token: "Tenant's token",
};

function listed({ kind, name, subject, tenant, node_ids: nodes, ends_at_ms: end, state, unusable, effect }) {
  const of = [subject || tenant, `node${nodes.length > 1 ? "s" : ""} ${nodes.join(", ")}`].filter(Boolean).join(", ");
  return { kind: KINDS[kind], name, of, end, state, unusable, effect: `From then on, ${effect}.` };
}

async function keys(node) {
  const { key_rotation_days: days } = await get("/expiries", { node });
  const answer = await get("/v1/keys").catch(nullOn(501));
  return (answer?.keys ?? []).filter((key) => key.current).map(({ name, key_id, created_at_ms: created }) => {
    const end = days && created != null ? created + days * DAY : Infinity;
    const effect = end < Infinity ? "The broker rotates it." : "It is only rotated manually.";
    return { kind: "Encryption key", name: link(name || "default", "keys"), of: key_id, end, effect };
  });
}

async function collect(me) {
  const [rows, notes] = [await tokens(), []];
  if (me.may.includes("DESCRIBE")) {
    const { items, unknown } = await get("/v1/expiries");
    const tokenRows = new Map(rows.map((row) => [row.id, row]));
    for (const item of items) {
      const { state, effect } = listed(item);
      if (tokenRows.has(item.token_id)) Object.assign(tokenRows.get(item.token_id), { state, effect });
      else rows.push(listed(item));
    }
    if (items.length >= LISTED_MAX) {
      notes.push(notice("warn", `Rows may be missing. Of API tokens, tenants and files of sources, the broker reports only the ${LISTED_MAX} that are due first.`));
    }
    notes.push(unknown.map(({ node_id: node, reason }) => notice("warn", `Node ${node}: ${reason}.`)));
    await keys(me.node).then((found) => rows.push(...found), (error) => notes.push(failure(error)));
  }
  const within = (from, to) => rows.filter(({ end }) => end > Date.now() + from * DAY && end <= Date.now() + to * DAY).length;
  const summary = { Expired: within(-Infinity, 0), "Within 7 days": within(0, 7), "In 7 to 30 days": within(7, 30), Later: within(30, Infinity) };
  return { rows: rows.sort((a, b) => a.end - b.end), above: [figures(summary), notes] };
}

const TONES = { ok: "good", due: "warn", ended: "bad" };
const UNUSABLE = { not_valid_yet: "not valid yet", wrong_name: "wrong name" };

// Only the broker says what is due. What it does not list, such as an unused token, gets no colour.
function urgency({ end, state, unusable }) {
  if (end === Infinity) return badge("never");
  return unusable in UNUSABLE ? badge(UNUSABLE[unusable], "bad") : badge(relative(end), TONES[state]);
}

export default function expiry({ me }) {
  const all = collect(me);
  const rows = list((part) => all.then(({ rows, above }) => ({ ...slice(rows, part), above })), [
    ["Name", (row) => [row.name, detail(row.of)]],
    ["Kind", (row) => row.kind, "short"],
    ["Expires", urgency, "short"],
    ["Date", (row) => row.end < Infinity && time(row.end), "short"],
    ["Note", (row) => muted(row.effect)],
  ], "Nothing that you may see expires.");
  return [heading("Expiry", "Certificates, keys and tokens, sorted by expiry date."), rows];
}
