// Which fields of a topic are masked, by the answer of /topics/NAME/rules.

const matches = (selected, path) => selected.length <= path.length && selected.every((name, at) => name === "*" || name === path[at]);
const pointed = (pointer) => pointer.split("/").slice(1).map((name) => name.replaceAll("~1", "/").replaceAll("~0", "~"));
const named = (entries, path) => entries?.some((entry) => (entry.startsWith("/") ? matches(pointed(entry), path) : path.includes(entry)));

// Only masks on read are marked. A mask on write leaves older records clear for everybody.
export const onRead = ({ type, config }) => type === "MaskField" && config.when !== "write";
export const masksOf = (rules) => rules?.items.filter(onRead) ?? [];
export const spelledPath = (path) => path.join(".").replaceAll(".*", "[*]");

// Returns a function for `coloured`. A rule's names and pointers also find the fields that no schema or sample had.
export function markerOf(masks) {
  const hides = ({ fields, config }, path) => named(config.fields, path) || (!named(config.except, path) && fields.some((each) => matches(each, path)));
  return (path) => {
    const names = masks.filter((rule) => hides(rule, path)).map(({ name }) => name);
    return names.length > 0 && `Masked by ${names.join(", ")}`;
  };
}
