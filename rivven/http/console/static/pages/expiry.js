import { fromNodes, get, nullOn } from "../api.js";
import { badge, detail, figures, heading, link, muted, silentNodes } from "../elements.js";
import { DAY, relative, time } from "../format.js";
import { failure, list, slice } from "../views.js";

async function tokens(after) {
  const { items, next } = await get("/v1/tokens", { after, limit: 1000 });
  const rows = items.filter((token) => token.state !== "revoked").map((token) => ({
    kind: "Token", name: link(token.name, "tokens"), of: token.owner, end: token.expires_at_ms, effect: "It stops working.",
  }));
  return next ? [...rows, ...(await tokens(next))] : rows;
}

function certificates({ node, ends }) {
  return Object.entries(ends).map(([name, end]) => {
    const kind = name.endsWith("crl_path") ? "Revocation list" : name.endsWith("ca_path") ? "Authority" : "Certificate";
    return { kind, name, of: `node ${node}`, end, effect: "Replace the file before then." };
  });
}

async function keys(days) {
  const answer = await get("/v1/keys").catch(nullOn(501));
  return (answer?.keys ?? []).filter((key) => key.current).map(({ name, key_id, created_at_ms: created }) => {
    const end = days && created != null ? created + days * DAY : Infinity;
    const effect = end < Infinity ? "The broker rotates it." : "It is rotated only by hand.";
    return { kind: "Encryption key", name: link(name || "default", "keys"), of: key_id, end, effect };
  });
}

async function collect(me) {
  const [rows, notes] = [await tokens(), []];
  if (me.may.includes("DESCRIBE")) {
    const { answers, silent } = await fromNodes(me.nodes, "/expiries");
    rows.push(...answers.flatMap(certificates));
    notes.push(silentNodes(silent));
    await keys(answers[0].key_rotation_days).then((found) => rows.push(...found), (error) => notes.push(failure(error)));
  }
  const within = (from, to) => rows.filter(({ end }) => end > Date.now() + from * DAY && end <= Date.now() + to * DAY).length;
  const summary = { Expired: within(-Infinity, 0), "Within 7 days": within(0, 7), "In 7 to 30 days": within(7, 30), Later: within(30, Infinity) };
  return { rows: rows.sort((a, b) => a.end - b.end), above: [figures(summary), notes] };
}

function urgency({ end }) {
  const days = (end - Date.now()) / DAY;
  return end === Infinity ? badge("never") : badge(relative(end), days <= 7 ? "bad" : days <= 30 ? "warn" : "good");
}

export default function expiry({ me }) {
  const all = collect(me);
  const rows = list((part) => all.then(({ rows, above }) => ({ ...slice(rows, part), above })), [
    ["Name", (row) => [row.name, detail(row.of)]],
    ["Kind", (row) => row.kind, "short"],
    ["Ends", urgency, "short"],
    ["Date", (row) => row.end < Infinity && time(row.end), "short"],
    ["Note", (row) => muted(row.effect)],
  ], "Nothing that you may see expires.");
  return [heading("Expiry", "Certificates, keys and tokens. What ends first comes first."), rows];
}
