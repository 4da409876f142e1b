// Converts between a request body and the texts of a form, by the body's JSON Schema.
import { formatQuantity } from "./units.js";

/** Describe the properties of an object's schema. A nested object becomes a field that has `fields` of its own. */
export function fieldsOf({ properties, required = [] }, prefix = "") {
  return Object.entries(properties).map(([name, outer]) => {
    // An optional value is `anyOf` its type and null. Take that type's schema, plus `outer`'s default and title.
    const variants = outer.anyOf ?? [outer];
    const schema = { ...variants.find(({ type }) => type !== "null"), ...outer };
    const types = variants.map(({ type }) => type);
    const id = prefix + name;
    const fields = schema.properties && fieldsOf(schema, `${id}.`);
    return { ...schema, name, id, types, fields, unit: schema["x-unit"], isRequired: required.includes(name) };
  });
}

/** Whether an empty input means "not set" in this field, so that the user must type "" for an empty string. */
const quotesEmpty = (field) => !field.isRequired && field.default !== "";

export function toText(field, value) {
  if (field.type === "boolean") return value ? "on" : "";
  if (value === undefined) return "";
  if (value === null) return field.default === null ? "" : "none";
  if (value === "" && quotesEmpty(field)) return '""';
  if (Array.isArray(value)) return value.join("\n");
  if (typeof value === "object") return Object.keys(value).length ? JSON.stringify(value) : "";
  return formatQuantity(value, field.unit);
}

/** A reviver for JSON.parse that refuses an integer which JavaScript would round. */
function exactNumber(_, value) {
  if (Number.isInteger(value) && !Number.isSafeInteger(value)) throw new Error("a number is above 2^53");
  return value;
}

/** A Number would round an integer above 2^53. */
const exactInteger = (digits) => JSON.rawJSON?.(digits) ?? Number(digits);

/** Parse a field's text. `before` is its previous value: a list's unchanged lines keep their spaces. */
function fromText(field, text, before) {
  const { name, types } = field;
  if (field.type === "boolean") return text === "on";
  if (field.enum) return field.enum.find((each) => String(each) === text);
  if (field.type === "array")
    return text
      .split(/\r?\n/)
      .map((line) => (before?.includes(line) ? line : line.trim()))
      .filter(Boolean);
  if (field.type === "object") {
    try {
      return JSON.parse(text, exactNumber);
    } catch (error) {
      throw new Error(`${name} must be a JSON object: ${error.message}`);
    }
  }
  if (types.includes("number")) {
    if (text.trim() === "none") return null;
    if (text.trim() && Number.isFinite(Number(text))) return Number(text);
    throw new Error(`${name} must be a number such as 20 or 0.5, not "${text}".`);
  }
  if (!types.includes("integer")) return text === '""' && quotesEmpty(field) ? "" : text;
  if (text.trim() === "none" && types.includes("null")) return null;
  if (/^-?(0|[1-9]\d*)$/.test(text.trim())) return exactInteger(text.trim());
  if (types.includes("string")) return text; // The broker parses values such as 1h30m.
  throw new Error(`${name} must be a whole number, not "${text}".`);
}

/** The text that a field starts with. Only a list of choices or a checkbox starts with its default. */
export function initialText(field, values) {
  if (values && field.name in values) return toText(field, values[field.name]);
  return field.enum || field.type === "boolean" ? toText(field, field.default) : "";
}

/**
 * Build a request body from the form's `texts`. `values` are the current values, with which the form was filled.
 * With `onlyChanges`, the body has the fields that differ from `values`, and an emptied field returns to its default.
 * Otherwise it has the fields that are filled in and differ from their default. An undefined field is not sent.
 */
export function toBody(fields, texts, values, onlyChanges) {
  function valueOf(field) {
    if (field.fields) return toBody(field.fields, texts, values?.[field.name], onlyChanges);
    const text = (texts[field.id] ?? "").replaceAll("\r\n", "\n");
    const before = values?.[field.name];
    // Text does not show every value exactly, so an untouched field keeps its value without being parsed.
    // Integers are always parsed, because `values` has a large one as a string.
    const mayKeepValue = !onlyChanges && before !== undefined && !field.types.includes("integer");
    if (mayKeepValue && text === initialText(field, values)) return before;
    const textToOmit = onlyChanges ? initialText(field, values) : toText(field, field.default);
    if (text === textToOmit && !field.isRequired) return undefined;
    if (text || field.isRequired || field.type === "boolean") return fromText(field, text, before);
    // The field is optional and empty.
    if (!onlyChanges) return undefined;
    if ("default" in field) return field.default;
    return fromText(field, text); // There is no default to return to, so the empty text is parsed like any other.
  }
  return Object.fromEntries(fields.map((field) => [field.name, valueOf(field)]));
}
