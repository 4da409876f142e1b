// A live line chart. A point is { time_ms, ...values }; `lines` maps the values to draw to their labels.
import { compact, count, rate } from "../lib/format.js";
import { html, useLayoutEffect, useRef, useState } from "../lib/preact.js";
import uPlot from "../vendor/uplot.js";
import { Card } from "./basics.js";

// A canvas cannot use CSS variables, so these colours suit both themes.
const COLOURS = ["#6a70f0", "#14ae84", "#e8952a"];
const AXIS = {
  stroke: "#7d859b",
  font: "11px system-ui",
  ticks: { show: false },
  grid: { stroke: "#7d859b26", width: 1 },
};
const SHORTEST_SPAN_S = 60;

const clock = (seconds) => new Date(seconds * 1000).toLocaleTimeString("sv");
const timeSpan = (times) =>
  times?.length ? [Math.min(times[0], times.at(-1) - SHORTEST_SPAN_S), times.at(-1)] : [0, 1];
const sizeOf = (element) => ({ width: element.clientWidth, height: element.clientHeight });

const options = (fields, onHover) => ({
  legend: { show: false },
  cursor: { y: false, drag: { x: false } },
  padding: [8, 24, 0, 0],
  scales: {
    x: { range: ({ data: [times] }) => timeSpan(times) },
    y: { range: (_, __, highest) => [0, Math.max(highest * 1.15, 4)] },
  },
  axes: [
    { ...AXIS, grid: { show: false }, size: 28, gap: 8, space: 90, values: (_, ticks) => ticks.map(clock) },
    { ...AXIS, size: 46, values: (_, ticks) => ticks.map(compact) },
  ],
  series: [
    {},
    ...fields.map((_, i) => ({ stroke: COLOURS[i], fill: `${COLOURS[i]}14`, width: 2, points: { show: false } })),
  ],
  hooks: { setCursor: [(plot) => onHover(plot.cursor.idx)] },
});

export function Chart({ title, points, lines, format = count }) {
  const element = useRef();
  const plot = useRef();
  const [hovered, setHovered] = useState(null);
  const fields = Object.keys(lines);

  useLayoutEffect(() => {
    const container = element.current;
    plot.current = new uPlot({ ...options(fields, setHovered), ...sizeOf(container) }, [], container);
    const observer = new ResizeObserver(() => plot.current.setSize(sizeOf(container)));
    observer.observe(container);
    return () => {
      observer.disconnect();
      plot.current.destroy();
    };
  }, []);

  useLayoutEffect(() => {
    const values = fields.map((field) => points.map((point) => point[field] ?? null));
    plot.current.setData([points.map((point) => point.time_ms / 1000), ...values]);
  }, [points]);

  const shown = points[hovered] ?? points.at(-1);
  const legend = fields.map(
    (field, i) => html`
      <span>
        <i style=${{ background: COLOURS[i] }} />
        ${lines[field]} <b>${format(shown?.[field])}</b>
      </span>
    `,
  );
  return html`
    <${Card}
      title=${title}
      tools=${html`<div class="row push legend">${legend}</div>`}
    >
      <div class="chart" ref=${element} role="img" aria-label="Chart: ${title}" />
    <//>
  `;
}

const RATE_LINES = { publish_rate: "Published", consume_rate: "Consumed" };
export const RateChart = ({ points }) => html`
  <${Chart} title="Message rates" points=${points} format=${rate} lines=${RATE_LINES} />
`;
