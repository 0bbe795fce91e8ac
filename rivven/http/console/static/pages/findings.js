import { get } from "../api.js";
import { badge, code, detail, heading, link, silentNodes, when } from "../elements.js";
import { count } from "../format.js";
import { filters, searchField } from "../forms.js";
import { list, slice } from "../views.js";

const TONES = { warn: "warn", mask: "good", reject: "good" };

export default function findings(page) {
  const rows = list(async (part) => {
    const { findings, unavailable } = await get("/v1/rules/findings");
    const text = (page.query.text ?? "").toLowerCase();
    const wanted = findings.filter((row) => [row.topic, row.field, row.pattern, row.principal].join(" ").toLowerCase().includes(text));
    return { ...slice(wanted, part), above: silentNodes(unavailable) };
  }, [
    ["Topic", ({ topic }) => link(topic, "topic", { name: topic })],
    ["Field", ({ field }) => code(field)],
    ["Pattern", ({ pattern, severity }) => [pattern, detail(severity)]],
    ["Action", ({ action, rule }) => [badge(action, TONES[action]), detail(rule)]],
    ["Written by", ({ principal }) => principal],
    ["Matches", (row) => count(row.count), "number"],
    ["Last", (row) => when(row.last_ms), "short"],
  ], "Nothing has been found in recent writes.");
  page.every(5, rows.reload);
  return [
    heading("PII findings", ["Personal data that producers have sent. A node keeps only its newest findings, 1,000 at most. For what is stored already, run ", code("rivven rules scan TOPIC"), "."]),
    filters(page, rows, searchField(page, "Topic, field, pattern or user")),
    rows,
  ];
}
