// The key, value or header of a message as JSON, text or hex. A field has `size`, and `data` in base64.

import { h } from "./elements.js";

const COLOURED_MAX = 50_000;

export const bytesOf = (field) => Uint8Array.from(atob(field.data), (character) => character.charCodeAt(0));
export const isCut = (field) => atob(field.data).length < field.size;

export const hexOf = (bytes) => Array.from(bytes, (byte) => byte.toString(16).padStart(2, "0")).join(" ");

// A field may be cut in the middle of a character, which `stream` tolerates.
export function asText(field, fatal = false) {
  const bytes = bytesOf(field);
  return new TextDecoder("utf-8", { fatal, ignoreBOM: true }).decode(bytes, { stream: bytes.length < field.size });
}

// Returns null if it is not UTF-8.
export function utf8(field) {
  try {
    return asText(field, true);
  } catch {
    return null;
  }
}

export const isText = (field) => !/[\0-\x08\x0e-\x1f]/.test(utf8(field) ?? "\0");

export const oneLine = (field) => (isText(field) ? asText(field) : `0x ${hexOf(bytesOf(field))}`);

export function asHex(field) {
  const [bytes, rows] = [bytesOf(field), []];
  for (let at = 0; at < bytes.length; at += 16) {
    const row = bytes.subarray(at, at + 16);
    const letters = String.fromCharCode(...row).replace(/[^ -~]/g, ".");
    rows.push(`${at.toString(16).padStart(6, "0")}  ${hexOf(row).padEnd(47)}  ${letters}`);
  }
  return rows.join("\n");
}

// The JSON without white space, or null if it is not JSON.
export function compact(field) {
  try {
    JSON.parse(asText(field, true));
  } catch {
    return null;
  }
  return asText(field).replace(/("[^"\\]*(?:\\.[^"\\]*)*")|\s+/g, "$1");
}

// Returns null if it is not JSON.
export const asJson = (field) => compact(field) && indented(asText(field));

// The parts of a JSON text, which may be cut off. A long one stays plain, because its elements would slow the page.
// `marker` gets the path of each value, and returns why that value is marked, or false.
export function coloured(json, marker) {
  if (json.length > COLOURED_MAX) return json;
  const parts = json.split(/("[^"\\]*(?:\\.[^"\\]*)*"?|-?\d[\d.eE+-]*|true|false|null)/);
  const kind = (token, after) => (token[0] !== '"' ? "literal" : /^\s*:/.test(after) ? "name" : "string");
  const path = [];
  return parts.map((part, at) => {
    if (at % 2 === 0) {
      for (const [bracket] of part.matchAll(/[{}[\]]/g)) "{[".includes(bracket) ? path.push("*") : path.pop();
      return part;
    }
    const style = kind(part, parts[at + 1]);
    if (style === "name") path.splice(-1, 1, unquoted(part));
    const title = style !== "name" && marker?.(path);
    return h(`${title ? "mark" : "span"}.json-${style}`, { title }, part);
  });
}

function unquoted(name) {
  try {
    return JSON.parse(name);
  } catch {
    return name;
  }
}

// It indents the text itself, because parsing would round large numbers.
export function indented(json) {
  let depth = 0;
  const newLine = () => `\n${"  ".repeat(Math.min(depth, 20))}`;
  return json.replace(/"[^"\\]*(?:\\.[^"\\]*)*"|\{\s*\}|\[\s*\]|[{}[\],:]|\s+/g, (token) => {
    if (token === "{" || token === "[") {
      depth += 1;
      return token + newLine();
    }
    if (token === "}" || token === "]") {
      depth -= 1;
      return newLine() + token;
    }
    return { ",": `,${newLine()}`, ":": ": " }[token] ?? token.trim();
  });
}
