// A table. A column is { title, cell(row), number, sort, style }. `sort` names the field that the server sorts by.
// `style` is "wrap" for text that must be shown whole, "whole" if it must not wrap either, or
// "shrink" for text that gives way to other columns. A column of buttons has `keyOf(row)`, which identifies the row.
import { count } from "../lib/format.js";
import { html } from "../lib/preact.js";
import { Empty, Notice } from "./basics.js";

/** A right-aligned, sortable column for one field of the row. */
export const numberColumn = (title, field, format = count) => ({
  title,
  cell: (row) => format(row[field]),
  number: true,
  sort: field,
});

function Heading({ column, sort, onSort }) {
  const alignment = column.number ? "number" : null;
  if (!onSort || !column.sort) return html`<th scope="col" class=${alignment}>${column.title}</th>`;
  const [ascending, descending] = [column.sort, `-${column.sort}`];
  const direction = { [ascending]: "ascending", [descending]: "descending" }[sort];
  const [first, second] = column.number ? [descending, ascending] : [ascending, descending];
  return html`
    <th scope="col" class=${alignment} aria-sort=${direction}>
      <button class="link" onClick=${() => onSort(sort === first ? second : first)}>${column.title}</button>
    </th>
  `;
}

const Incomplete = () => html`
  <${Notice} tone="warning" title="Incomplete list">
    Some nodes are down or have no quorum, so entries may be missing here. That does not mean that they were deleted.
  <//>
`;

export function Table({ columns, rows, empty, sort, onSort, complete = true }) {
  if (!rows.length) return complete ? html`<${Empty}>${empty}<//>` : html`<${Incomplete} />`;
  // A refresh can insert rows. The button under the pointer or the focus must not pass to another row.
  const keyOf = columns.find((column) => column.keyOf)?.keyOf;
  const cells = (row) =>
    columns.map(
      ({ title, cell, number, style }) =>
        html`<td class=${number ? "number" : style} data-title=${title}>${cell(row)}</td>`,
    );
  return html`
    ${!complete && html`<${Incomplete} />`}
    <div class="scroll">
      <table>
        <thead>
          <tr>
            ${columns.map((column) => html`<${Heading} column=${column} sort=${sort} onSort=${onSort} />`)}
          </tr>
        </thead>
        <tbody>
          ${rows.map(
            (row) =>
              html`<tr key=${keyOf?.(row)}>
                ${cells(row)}
              </tr>`,
          )}
        </tbody>
      </table>
    </div>
  `;
}
