// A table. A column is { title, cell(row), number, sort }; `sort` names the field that the server sorts by.
import { count } from "../lib/format.js";
import { html } from "../lib/preact.js";
import { Empty } from "./basics.js";

/** A right-aligned, sortable column for one field of the row. */
export const numberColumn = (title, field, format = count) => ({
  title,
  cell: (row) => format(row[field]),
  number: true,
  sort: field,
});

function Heading({ column, sort, onSort }) {
  const alignment = column.number ? "number" : null;
  if (!onSort || !column.sort)
    return html`<th scope="col" class=${alignment}>${column.title}</th>`;
  const [ascending, descending] = [column.sort, `-${column.sort}`];
  const direction = { [ascending]: "ascending", [descending]: "descending" }[sort];
  const [first, second] = column.number ? [descending, ascending] : [ascending, descending];
  return html`
    <th scope="col" class=${alignment} aria-sort=${direction}>
      <button class="link" onClick=${() => onSort(sort === first ? second : first)}>${column.title}</button>
    </th>
  `;
}

export function Table({ columns, rows, empty, sort, onSort }) {
  if (!rows.length)
    return html`<${Empty}>${empty}<//>`;
  const cells = (row) =>
    columns.map(
      ({ cell, number }) => html`<td class=${number ? "number" : null}>${cell(row)}</td>`,
    );
  return html`
    <div class="scroll">
      <table>
        <thead>
          <tr>
            ${columns.map(
              (column) => html`<${Heading} column=${column} sort=${sort} onSort=${onSort} />`,
            )}
          </tr>
        </thead>
        <tbody>
          ${rows.map(
            (row) => html`<tr>${cells(row)}</tr>`,
          )}
        </tbody>
      </table>
    </div>
  `;
}
