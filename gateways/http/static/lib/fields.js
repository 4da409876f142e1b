// Converts between a request body and the texts of a form, by the body's JSON Schema.
import { formatQuantity, parseQuantity, unitExample } from "./units.js";

/** Describe the properties of an object's schema. A field with `fields` is a group. */
export function fieldsOf({ properties, required = [] }, prefix = "") {
  return Object.entries(properties).map(([name, outer]) => {
    const variants = outer.anyOf ?? [outer];
    const schema = { ...variants.find(({ type }) => type !== "null"), ...outer };
    const types = variants.map(({ type }) => type);
    const id = prefix + name;
    const fields = schema.properties && fieldsOf(schema, `${id}.`);
    return { ...schema, name, id, types, fields, unit: schema["x-unit"], isRequired: required.includes(name) };
  });
}

/** Where an empty field means "not set", two quotes stand for empty text. */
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

function exactNumber(_, value) {
  if (Number.isInteger(value) && !Number.isSafeInteger(value)) throw new Error("a number is above 2^53");
  return value;
}

function fromText(field, text, before) {
  const { name, types, unit } = field;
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
  if (!types.includes("integer")) return text === '""' && quotesEmpty(field) ? "" : text;
  if (text.trim() === "none" && types.includes("null")) return null;
  const value = parseQuantity(text.trim(), unit) ?? (types.includes("string") ? text : undefined);
  if (value !== undefined) return value;
  const expected = unitExample(unit) ? `a value such as ${unitExample(unit)}` : "a whole number";
  throw new Error(`${name} must be ${expected}, not "${text}".`);
}

/** The text that a field starts with. Other defaults are placeholders. */
export function initialText(field, values) {
  if (values && field.name in values) return toText(field, values[field.name]);
  return field.enum || field.type === "boolean" ? toText(field, field.default) : "";
}

/**
 * Build a body from the form's `texts`. With `onlyChanges`, it has the fields that differ from `values`, and an
 * emptied one returns to its default. Otherwise it has those that are filled in and differ from their default.
 */
export function toBody(fields, texts, values, onlyChanges) {
  function valueOf(field) {
    if (field.fields) return toBody(field.fields, texts, values?.[field.name], onlyChanges);
    const text = (texts[field.id] ?? "").replaceAll("\r\n", "\n");
    const before = values?.[field.name];
    // Text does not show every value exactly, so an untouched field is not parsed. A large integer is a string.
    const isKept = !onlyChanges && before !== undefined && !field.types.includes("integer");
    if (isKept && text === initialText(field, values)) return before;
    const unchanged = onlyChanges ? initialText(field, values) : toText(field, field.default);
    if (text === unchanged && !field.isRequired) return undefined;
    if (text || field.isRequired || field.type === "boolean") return fromText(field, text, before);
    if (onlyChanges) return "default" in field ? field.default : fromText(field, text);
  }
  return Object.fromEntries(fields.map((field) => [field.name, valueOf(field)]));
}
